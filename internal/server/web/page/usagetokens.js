// The tokens of the Usage tab, by key, by model, and by both.
import { csvButton } from './csv.js';
import { bar, el, table } from './dom.js';
import { call } from './net.js';
import { address } from './place.js';
import { dayMs } from './plot.js';
import { legend, tenantName } from './widgets.js';
import { num } from './words.js';

const counters = { prompt_tokens: 'Tokens in', completion_tokens: 'Tokens out', requests: 'Requests', failed: 'Failed', cached_tokens: 'Cached in' };
const keyFields = ['tenant', 'key', 'key_name'];
const tokensOf = (row) => row.prompt_tokens + row.completion_tokens;

// tokenSource returns a function that reads the tokens of a period. A long one can take the server seconds, so an answer
// is reused for a hundred times as long as it took.
export function tokenSource() {
  let last = {};
  return async ({ from, to }) => {
    const began = performance.now();
    if (last.from === from && last.to === to && began < last.freshUntil) return last;
    const end = Date.parse(to) + dayMs;
    const answer = await call(address('/v1/model-usage', { since: `${from}T00:00:00Z`, until: end < Date.now() && new Date(end).toISOString() }));
    last = { ...answer, from, to, freshUntil: began + 100 * (performance.now() - began) };
    return last;
  };
}

function largestFirst(rows = []) { return rows.map((row) => ({ cached_tokens: 0, ...row })).sort((a, b) => tokensOf(b) - tokensOf(a)); }

export function tokenCards(usage, self) {
  const [keys, models] = [largestFirst(usage.by_key), largestFirst(usage.by_model)];
  const names = keys.map((row) => row.key_name);
  const sharedNames = new Set(names.filter((name, i) => name && names.indexOf(name) !== i));
  const key = { name: 'Key', cell: (row) => [
    el('span', { title: row.key }, row.key_name || row.key || 'before keys were counted'), sharedNames.has(row.key_name) && el('small', null, ` ${row.key}`)] };
  const model = { name: 'Model', cell: (row) => row.model || 'unknown' };
  const tenant = { name: 'Tenant', cell: (row) => (row.tenant ? tenantName(row.tenant, self) : '–') };
  const both = [...keyFields, 'model'];
  return [
    tokensCard('key', keyFields, [key, tenant], keys, usage),
    models.length > 0 && tokensCard('model', ['model'], [model], models, usage),
    keys.length > 1 && models.length > 1 && tokensCard('key and model', both, [key, tenant, model], largestFirst(usage.items), usage),
  ];
}

function tokensCard(grouping, fields, columns, rows, { from, to, incomplete }) {
  const title = `Tokens by ${grouping}`;
  const shown = Object.keys(counters).filter((counter) => counter !== 'cached_tokens' || rows.some((row) => row.cached_tokens));
  const total = rows.reduce((sum, row) => sum + tokensOf(row), 0);
  return el('section', { class: 'card flush' },
    el('div', { class: 'row cardhead' }, el('h2', null, title, ' ', el('small', null, `${from} to ${to} UTC`)), legend({ asleep: 'in', held: 'out' }),
      csvButton(title.toLowerCase(), [...fields, ...Object.keys(counters), 'from', 'to'], rows.map((row) => ({ ...row, from, to })))),
    table(title, [
      ...columns,
      { name: 'Share', class: 'wide', cell: (row) => bar([
        { share: row.prompt_tokens / total, class: 'asleep' }, { share: row.completion_tokens / total, class: 'held' }]) },
      ...shown.map((counter) => ({ name: counters[counter], class: 'n', cell: (row) => num(row[counter]) })),
    ], rows, incomplete ? 'No request is on record for this period.' : 'No model has been called in this period.'));
}
