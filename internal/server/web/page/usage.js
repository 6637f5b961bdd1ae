// @ts-check
// The Usage tab: GPU hours by day and by user, tokens by key and model, and the saving. docs/savings.md defines the figures.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { dayMs, plot } from './chart.js';
import { csvButton } from './download.js';
import { call } from './net.js';
import { PeriodControls, periodOf } from './period.js';
import { address } from './place.js';
import { hours, modelSaving, saved, savesOnTasks, spentByModels, taskSaving } from './saving.js';
import { roughSpan } from './taskwords.js';
import { bar, legend, table, tenantName, tiles } from './ui.js';
import { tokenCards, tokenSource, wentOutCard } from './usagetokens.js';
import { Slot, usePoll } from './view.js';
import { clock, count, num, percent } from './words.js';

/** @typedef {Api<'ReportRow'>} Row */
/** @typedef {import('./period.js').Days} Days */

const meanWait = (/** @type {Row} */ row) => (row.placed ? roughSpan(row.mean_wait_s) : '–');
const idleShare = (/** @type {Row} */ row) => percent(row.held_idle_share);

/** @param {ViewProps} props */
export function Usage({ store, at, filters }) {
  const [tokens] = useState(tokenSource);
  const chosen = [filters.days, filters.from, filters.to].join();
  const poller = usePoll(15000, async () => {
    const period = periodOf(filters);
    /** @type {Api<'Report'>[]} */
    const [byTenant, byDay, byPool, byKind, byTeam] = await Promise.all(['tenant', 'day', 'pool', 'kind', 'team']
      .map((by) => call(address('/v1/report', { by, ...period }))));
    return { chosen, period, byTenant, byDay, byPool, byKind, byTeam, keys: await tokens(period) };
  }, [chosen]);

  function content(/** @type {NonNullable<typeof poller.value>} */ { period, keys, byTenant, byDay, byPool, byKind, byTeam }) {
    const tenant = (/** @type {Row} */ row) => tenantName(row.tenant, store.self);
    const teams = byTeam.rows.filter((row) => row.team && !row.tenant);
    return [
      lacks('GPU hours', byDay), summary(byDay, period), trendCard(byDay, period),
      hoursCard('GPU hours by user', 'Tenant', tenant, byTenant, period),
      teams.length > 0 && hoursCard('GPU hours by team', 'Team', (row) => row.team, { ...byTeam, rows: teams }, period),
      hasSeveralKinds(byKind.rows, store.pools)
        && hoursCard('GPU hours by kind', 'Kind', (row) => [row.kind, h('small', null, ' ', tenant(row))], byKind, period, ['tenant']),
      lacks('Tokens', keys), tokenCards(keys, store.self), wentOutCard(byDay.models?.why_out ?? [], period),
      h('div', { class: 'halves' }, byDay.models && modelSaving(byDay.models), taskSaving(byDay)),
      byPool.rows.length > 1 && hoursCard('GPU hours by pool', 'Pool', (row) => row.pool, byPool, period),
    ];
  }

  // If a new period is refused, the old one's figures must not stand below its name.
  return [h(Slot, { into: at.tools }, h(PeriodControls, { filters })), poller.fault,
    h('div', { class: 'column usage' }, poller.value?.chosen === chosen && content(poller.value))];
}

/** @param {string} what @param {{incomplete?: string}} answer */
function lacks(what, { incomplete }) { return incomplete && h('p', { class: 'note', role: 'status' }, `${what}: ${incomplete}.`); }

/** @param {Api<'Report'>} report @param {Days} period */
function summary({ total, models, since = '' }, { from, to }) {
  const beganLate = Date.parse(since) > Date.parse(from) && Date.parse(since) < Date.parse(to) + dayMs;
  const unmeasured = (total.held_unknown_gpu_hours ?? 0) / total.held_gpu_hours;
  return tiles([
    ['GPU hours', hours(total.held_gpu_hours), beganLate ? `since ${clock(since)}, when records begin` : `${from} to ${to} UTC`],
    ['Idle', idleShare(total), unmeasured >= 0.005 ? `of the measured hours; ${percent(unmeasured)} were not measured` : 'of those hours'],
    ['Mean wait', meanWait(total), `of ${count(total.placed, 'start')}`],
    savesOnTasks(total) && ['Saved on tasks', saved(total.held_gpu_hours, total.static_gpu_hours), 'against whole GPUs'],
    models && ['Saved on models', saved(spentByModels(models), models.dedicated_gpu_hours), 'against dedicated GPUs'],
  ]);
}

const figures = ['held_gpu_hours', 'held_idle_gpu_hours', 'static_gpu_hours', 'placed', 'waited_s', 'succeeded', 'failed',
  'held_unknown_gpu_hours', 'held_idle_share', 'mean_wait_s', 'from', 'to'];

/** @param {Row[]} rows @param {Days} period */
function csvRows(rows, period) { return rows.map((row) => ({ ...row, ...period })); }

/**
 * trendCard shows a day without tasks as zero, which the report leaves out.
 * @param {Api<'Report'>} report
 * @param {Days} period
 */
function trendCard({ rows }, period) {
  if (rows.length === 0) return null;
  const byStart = new Map(rows.map((row) => [Date.parse(row.day ?? ''), row]));
  const last = Math.max(Math.min(Date.now(), Date.parse(period.to)), ...byStart.keys());
  const periods = [];
  for (let from = Math.min(...byStart.keys()); from <= last; from += dayMs) {
    periods.push({ held_gpu_hours: 0, held_idle_gpu_hours: 0, ...byStart.get(from), from, to: from + dayMs });
  }
  const series = [
    { key: 'held_gpu_hours', name: 'allocated', style: 'held', area: true },
    { key: 'held_idle_gpu_hours', name: 'of which idle', style: 'needed', area: true },
  ];
  return h('section', { class: 'card trend' },
    h('div', { class: 'row cardhead' }, h('h2', null, 'GPU hours by day ', h('small', null, 'UTC')),
      csvButton('usage by day', ['day', ...figures], csvRows(rows, period))),
    plot({ title: 'GPU hours by day', periods, series, days: true, format: hours }));
}

/** @param {Row[]} rows @param {Api<'Pool'>[]} pools */
function hasSeveralKinds(rows, pools) {
  return pools.some((pool) => pool.kinds) || new Set(rows.map((row) => row.kind).filter((kind) => kind !== 'unknown')).size > 1;
}

/**
 * @param {string} title
 * @param {string} name Of the first column.
 * @param {(row: Row) => Content} cell
 * @param {Api<'Report'>} report
 * @param {Days} period
 * @param {string[]} [moreKeys] For the CSV.
 */
function hoursCard(title, name, cell, { rows, incomplete }, period, moreKeys = []) {
  const sorted = rows.toSorted((a, b) => b.held_gpu_hours - a.held_gpu_hours);
  const total = rows.reduce((sum, row) => sum + row.held_gpu_hours, 0);
  return h('section', { class: 'card flush' },
    h('div', { class: 'row cardhead' }, h('h2', null, title), legend({ held: 'allocated', idle: 'of which idle' }),
      csvButton(`usage by ${name.toLowerCase()}`, [...moreKeys, name.toLowerCase(), ...figures], csvRows(sorted, period))),
    table(title, [
      { name, cell },
      { name: 'Share', class: 'wide', cell: ({ held_gpu_hours: held, held_idle_gpu_hours: idle }) =>
        bar([{ share: (held - idle) / total, class: 'held' }, { share: idle / total, class: 'idle' }]) },
      { name: 'GPU hours', class: 'n', cell: (row) => hours(row.held_gpu_hours) },
      { name: 'Idle', class: 'n', cell: idleShare },
      { name: 'Mean wait', class: 'n', cell: meanWait },
      { name: 'Succeeded', class: 'n', cell: (row) => num(row.succeeded) },
      { name: 'Failed', class: 'n', cell: (row) => num(row.failed) },
    ], sorted, incomplete ? 'No task is on record for this period.' : 'No task has run in this period.'));
}
