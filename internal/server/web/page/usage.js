// The Usage tab: GPU hours by day and by user, tokens by key, and the saving. docs/savings.md defines the figures.
import { csvButton } from './csv.js';
import { bar, el, fill, table } from './dom.js';
import { call } from './net.js';
import { address, setFilters } from './place.js';
import { dayMs, plot } from './plot.js';
import { poll } from './poll.js';
import { redraw } from './redraw.js';
import { hours, modelSaving, saved, savesOnTasks, spentByModels, taskSaving } from './saving.js';
import { roughSpan } from './taskwords.js';
import { options, tenantName, tiles } from './widgets.js';
import { clock, count, num, percent } from './words.js';

const periods = [['1', 'Today (UTC)'], ['7', 'Last 7 days'], ['30', 'Last 30 days'], ['400', 'Last 400 days'], ['763', 'Last 25 months']];
const meanWait = (row) => (row.placed ? roughSpan(row.waited_s / row.placed) : '–');
const idleShare = (row) => (row.held_gpu_hours > row.held_unknown_gpu_hours ? percent(row.held_idle_gpu_hours / row.held_gpu_hours) : '–');

export function usage(root, store, at) {
  const period = el('select', { 'aria-label': 'Period', onchange: () => setFilters({ days: period.value }) }, options(periods, at.filters.days ?? '7'));
  const page = el('div', { class: 'column usage' });
  const tokens = tokenSource();
  const poller = poll(15000, () => {
    const from = new Date(Date.now() - (period.value - 1) * dayMs).toISOString().slice(0, 10);
    return Promise.all([tokens(from), ...['tenant', 'day', 'pool', 'kind'].map((by) => call(address('/v1/report', { by, from })))]);
  }, ([keys, byTenant, byDay, byPool, byKind]) => redraw(page, lacks('GPU hours', byDay), summary(byDay), trendCard(byDay),
    hoursCard('GPU hours by user', 'Tenant', (row) => tenantName(row.tenant, store.self), byTenant.rows),
    hasSeveralKinds(byKind.rows, store.pools)
      && hoursCard('GPU hours by kind', 'Kind', (row) => [row.kind, el('small', null, ' ', tenantName(row.tenant, store.self))], byKind.rows, ['tenant']),
    lacks('Tokens', keys), tokensCard(keys, store.self),
    el('div', { class: 'halves' }, byDay.models && modelSaving(byDay.models), taskSaving(byDay)),
    byPool.rows.length > 1 && hoursCard('GPU hours by pool', 'Pool', (row) => row.pool, byPool.rows)));
  fill(at.tools, period);
  fill(root, poller.fault, page);
  return { filter: poller.now, close: poller.close };
}

// tokenSource returns a function that reads the tokens since a day. A long period can take the server seconds, so an
// answer is reused for a hundred times as long as it took.
function tokenSource() {
  let last = {};
  return async (from) => {
    const began = performance.now();
    if (last.from === from && began < last.freshUntil) return last;
    const answer = await call(address('/v1/model-usage', { since: `${from}T00:00:00Z` }));
    last = { ...answer, from, freshUntil: began + 100 * (performance.now() - began) };
    return last;
  };
}

function lacks(what, { incomplete }) { return incomplete && el('p', { class: 'note', role: 'status' }, `${what}: ${incomplete}.`); }

function summary({ total, models, since }) {
  return tiles([
    ['GPU hours', hours(total.held_gpu_hours), `since ${clock(since)}`],
    ['Idle', idleShare(total), 'of those hours'],
    ['Mean wait', meanWait(total), `of ${count(total.placed, 'start')}`],
    savesOnTasks(total) && ['Saved on tasks', saved(total.held_gpu_hours, total.static_gpu_hours), 'against whole GPUs'],
    models && ['Saved on models', saved(spentByModels(models), models.dedicated_gpu_hours), 'against dedicated GPUs'],
  ]);
}

const figures = ['held_gpu_hours', 'held_idle_gpu_hours', 'static_gpu_hours', 'placed', 'waited_s', 'succeeded', 'failed'];

// trendCard shows a day without tasks as zero, which the report leaves out.
function trendCard({ rows }) {
  if (rows.length === 0) return null;
  const byStart = new Map(rows.map((row) => [Date.parse(row.day), row]));
  const periods = [];
  for (let from = Math.min(...byStart.keys()); from <= Math.max(Date.now(), ...byStart.keys()); from += dayMs) {
    periods.push({ held_gpu_hours: 0, held_idle_gpu_hours: 0, ...byStart.get(from), from, to: from + dayMs });
  }
  const series = [{ key: 'held_gpu_hours', name: 'allocated', style: 'held', area: true }, { key: 'held_idle_gpu_hours', name: 'of which idle', style: 'needed', area: true }];
  return el('section', { class: 'card trend' },
    el('div', { class: 'row cardhead' }, el('h2', null, 'GPU hours by day ', el('small', null, 'UTC')), csvButton('usage by day', ['day', ...figures], rows)),
    plot({ title: 'GPU hours by day', periods, series, days: true, format: hours }));
}

function legend(entries) { return el('ul', { class: 'legend' }, Object.entries(entries).map(([kind, name]) => el('li', null, el('i', { class: `seg ${kind}` }), name))); }

function hasSeveralKinds(rows, pools) {
  return pools.some((pool) => pool.kinds) || new Set(rows.map((row) => row.kind).filter((kind) => kind !== 'unknown')).size > 1;
}

function hoursCard(title, name, cell, rows, moreKeys = []) {
  const sorted = [...rows].sort((a, b) => b.held_gpu_hours - a.held_gpu_hours);
  const total = rows.reduce((sum, row) => sum + row.held_gpu_hours, 0);
  return el('section', { class: 'card flush' }, el('div', { class: 'row cardhead' }, el('h2', null, title), legend({ held: 'allocated', idle: 'of which idle' }),
    csvButton(`usage by ${name.toLowerCase()}`, [...moreKeys, name.toLowerCase(), ...figures], sorted)),
    table(title, [
      { name, cell },
      { name: 'Share', class: 'wide', cell: (row) => bar([
        { share: (row.held_gpu_hours - row.held_idle_gpu_hours) / total, class: 'held' }, { share: row.held_idle_gpu_hours / total, class: 'idle' }]) },
      { name: 'GPU hours', class: 'n', cell: (row) => hours(row.held_gpu_hours) },
      { name: 'Idle', class: 'n', cell: idleShare },
      { name: 'Mean wait', class: 'n', cell: meanWait },
      { name: 'Succeeded', class: 'n', cell: (row) => num(row.succeeded) },
      { name: 'Failed', class: 'n', cell: (row) => num(row.failed) },
    ], sorted, 'No task has run in this period.'));
}

const counters = { prompt_tokens: 'Tokens in', completion_tokens: 'Tokens out', requests: 'Requests', failed: 'Failed or refused', cached_tokens: 'Cached in' };
const tokensOf = (row) => row.prompt_tokens + row.completion_tokens;

// sumByKey adds up the API's rows, of which a key has one for each model.
function sumByKey(items) {
  const sums = new Map();
  for (const item of items) {
    const id = `${item.tenant} ${item.key}`;
    if (!sums.has(id)) sums.set(id, { cached_tokens: 0, ...item });
    else for (const counter of Object.keys(counters)) sums.get(id)[counter] += item[counter] ?? 0;
  }
  return [...sums.values()].sort((a, b) => tokensOf(b) - tokensOf(a));
}

function tokensCard({ items, from, incomplete }, self) {
  const rows = sumByKey(items);
  const shown = Object.keys(counters).filter((counter) => counter !== 'cached_tokens' || rows.some((row) => row.cached_tokens));
  const total = rows.reduce((sum, row) => sum + tokensOf(row), 0);
  return el('section', { class: 'card flush' },
    el('div', { class: 'row cardhead' }, el('h2', null, 'Tokens by key ', el('small', null, `since ${from} UTC`)), legend({ asleep: 'in', held: 'out' }),
      csvButton('tokens by key', ['tenant', 'key', 'key_name', 'prompt_tokens', 'completion_tokens', 'requests', 'failed'], rows)),
    table('Tokens by key', [
      { name: 'Key', cell: (row) => el('span', { title: row.key }, row.key_name || row.key || 'before keys were counted') },
      { name: 'Share', class: 'wide', cell: (row) => bar([
        { share: row.prompt_tokens / total, class: 'asleep' }, { share: row.completion_tokens / total, class: 'held' }]) },
      { name: 'Tenant', class: 'n', cell: (row) => (row.tenant ? tenantName(row.tenant, self) : '–') },
      ...shown.map((counter) => ({ name: counters[counter], class: 'n', cell: (row) => num(row[counter]) })),
    ], rows, incomplete ? 'No request is on record for this period.' : 'No model has been called in this period.'));
}
