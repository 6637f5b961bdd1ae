// @ts-check
// The tokens of the Usage tab: by key, by model, by both, and those that went out.
import { h } from './vendor/preact.js';
import { dayMs } from './chart.js';
import { csvButton } from './download.js';
import { call } from './net.js';
import { address } from './place.js';
import { bar, legend, table, tenantName } from './ui.js';
import { num } from './words.js';

/** @typedef {import('./period.js').Days} Days */
/** @typedef {Api<'UsageList'> & Days} Tokens */
/** @typedef {import('./ui.js').Column<Api<'KeyUsage'>>} Column */

const counters = /** @type {const} */ ([
  ['prompt_tokens', 'Tokens in'], ['completion_tokens', 'Tokens out'], ['requests', 'Requests'], ['failed', 'Failed'], ['cached_tokens', 'Cached in'],
]);
const keyFields = ['tenant', 'key', 'key_name'];
const tokensOf = (/** @type {Api<'KeyUsage'>} */ row) => row.prompt_tokens + row.completion_tokens;

/**
 * tokenSource returns a function that reads the tokens of a period. A long one can take the server seconds, so an answer
 * is reused for a hundred times as long as it took.
 * @returns {(period: Days) => Promise<Tokens>}
 */
export function tokenSource() {
  let last = { items: [], from: '', to: '', freshUntil: 0 };
  return async ({ from, to }) => {
    const began = performance.now();
    if (last.from === from && last.to === to && began < last.freshUntil) return last;
    const end = Date.parse(to) + dayMs;
    const answer = await call(address('/v1/model-usage', { since: `${from}T00:00:00Z`, until: end < Date.now() && new Date(end).toISOString() }));
    last = { ...answer, from, to, freshUntil: began + 100 * (performance.now() - began) };
    return last;
  };
}

/** @param {Api<'KeyUsage'>[] | null} [rows] */
function largestFirst(rows) { return (rows ?? []).map((row) => ({ cached_tokens: 0, ...row })).sort((a, b) => tokensOf(b) - tokensOf(a)); }

/** @param {Tokens} usage @param {Api<'Self'>} self */
export function tokenCards(usage, self) {
  const [keys, models] = [largestFirst(usage.by_key), largestFirst(usage.by_model)];
  const names = keys.map((row) => row.key_name);
  const sharedNames = new Set(names.filter((name, i) => name && names.indexOf(name) !== i));
  /** @type {Column[]} */
  const [key, tenant, model] = [
    { name: 'Key', cell: (row) => [h('span', { title: row.key }, row.key_name || row.key || 'before keys were counted'),
      sharedNames.has(row.key_name) && h('small', null, ` ${row.key}`)] },
    { name: 'Tenant', cell: (row) => (row.tenant ? tenantName(row.tenant, self) : '–') },
    { name: 'Model', cell: (row) => row.model || 'unknown' },
  ];
  return [
    tokensCard('key', keyFields, [key, tenant], keys, usage),
    models.length > 0 && tokensCard('model', ['model'], [model], models, usage),
    keys.length > 1 && models.length > 1
      && tokensCard('key and model', [...keyFields, 'model'], [key, tenant, model], largestFirst(usage.items), usage),
  ];
}

/**
 * @param {string} grouping
 * @param {string[]} fields Those of the columns, for the CSV.
 * @param {Column[]} columns
 * @param {Api<'KeyUsage'>[]} rows
 * @param {Tokens} usage
 */
function tokensCard(grouping, fields, columns, rows, { from, to, incomplete }) {
  const title = `Tokens by ${grouping}`;
  const shown = counters.filter(([counter]) => counter !== 'cached_tokens' || rows.some((row) => row.cached_tokens));
  const total = rows.reduce((sum, row) => sum + tokensOf(row), 0);
  return h('section', { class: 'card flush' },
    h('div', { class: 'row cardhead' }, h('h2', null, title, ' ', h('small', null, `${from} to ${to} UTC`)), legend({ asleep: 'in', held: 'out' }),
      csvButton(title.toLowerCase(), [...fields, ...counters.map(([counter]) => counter), 'from', 'to'], rows.map((row) => ({ ...row, from, to })))),
    table(title, [
      ...columns,
      { name: 'Share', class: 'wide', cell: (row) => bar([
        { share: row.prompt_tokens / total, class: 'asleep' }, { share: row.completion_tokens / total, class: 'held' }]) },
      ...shown.map(([counter, name]) => /** @type {Column} */ ({ name, class: 'n', cell: (row) => num(row[counter]) })),
    ], rows, incomplete ? 'No request is on record for this period.' : 'No model has been called in this period.'));
}

/** @param {Api<'RemoteReason'>[]} reasons @param {Days} period */
export function wentOutCard(reasons, { from, to }) {
  const title = 'Went out to remote models';
  return reasons.length > 0 && h('section', { class: 'card flush' },
    h('div', { class: 'row cardhead' }, h('h2', null, title, ' ', h('small', null, `${from} to ${to} UTC`)),
      csvButton('what went out', ['why', 'prompt_tokens', 'completion_tokens', 'requests', 'from', 'to'], reasons.map((row) => ({ ...row, from, to })))),
    table(title, [
      { name: 'Why', cell: (row) => row.why },
      { name: 'Tokens in', class: 'n', cell: (row) => num(row.prompt_tokens) },
      { name: 'Tokens out', class: 'n', cell: (row) => num(row.completion_tokens) },
      { name: 'Requests', class: 'n', cell: (row) => num(row.requests) },
    ], reasons),
    h('p', { class: 'cardfoot dim' }, 'Their bill is not in the saving.'));
}
