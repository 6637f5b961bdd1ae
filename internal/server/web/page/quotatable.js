// @ts-check
// A table of tenants or teams against their quotas.
import { h } from './vendor/preact.js';
import { sure } from './dialogs.js';
import { call } from './net.js';
import { address } from './place.js';
import { askQuota, isTeam, pathOf, shortName, temporaryText } from './quota.js';
import { bar, link, percentage, table } from './ui.js';
import { num } from './words.js';

/** @typedef {import('./quota.js').Holder} Holder */

/**
 * quotaTable draws all rows on one scale.
 * @param {string} caption
 * @param {Holder[]} rows
 * @param {((row: Holder) => Content) | false} actions
 * @param {Content} [empty]
 */
export function quotaTable(caption, rows, actions, empty) {
  const most = Math.max(1, ...rows.map((row) => Math.max(row.held_gpus, row.limit_gpus, row.guarantee_gpus)));
  /** @type {(row: Holder, gpus: number) => string} */
  const quota = (row, gpus) => (gpus ? num(gpus) : row.team ? "its team's" : 'none');
  /** @type {(row: Holder, path: string, query: object, text: string) => Content} */
  const tenantLink = (row, path, query, text) => (isTeam(row) ? text : link(address(path, { ...query, tenant: row.name }), null, text));
  return table(caption, [
    { name: 'Tenant', class: 'holdername', cell: (row) => (isTeam(row) ? h('strong', null, 'The team') : tenantLink(row, '/', {}, row.name)) },
    { name: 'Allocated', class: 'n', cell: (row) => num(row.held_gpus) },
    { name: 'Quota limit', class: 'n', cell: (row) => quota(row, row.limit_gpus) },
    { name: 'Guaranteed', class: 'n', cell: (row) => quota(row, row.guarantee_gpus) },
    { name: 'Quota usage', class: 'wide', cell: (row) => [usage(row, most), notes(row, !rows.some(isTeam))] },
    { name: 'Running', class: 'n', cell: (row) => ofMost(row.running, row.max_running) },
    { name: 'Queued', class: 'n', cell: (row) => tenantLink(row, '/tasks', { state: 'queued' }, ofMost(row.waiting, row.max_waiting)) },
    { name: 'Weight', class: 'n', cell: (row) => num(row.weight) },
    actions && { name: 'Actions', class: 'n acts wraps', cell: actions },
  ], rows, empty, (row) => row.name);
}

/**
 * quotaButtons passes the server's answer to done, and its objection to refuse.
 * @param {Holder} holder
 * @param {string[]} teams
 * @param {import('./quota.js').Done} done
 * @param {(why: string) => void} refuse
 */
export function quotaButtons(holder, teams, done, refuse) {
  const { name, configured, until } = holder;
  const text = configured ? 'Temporary quota' : 'Set quota';
  async function endNow() {
    const what = 'That of the configuration file returns. No task is stopped.';
    if (!await sure(`End the temporary quota of ${shortName(holder)}?`, what, 'End it')) return;
    /** @type {Api<'TenantSpec'>} */
    const body = { default: true, expected: { until, configured } };
    await call(pathOf(holder), { method: 'PUT', body }).then(done, (error) => refuse(error.message));
  }
  return [
    configured && until && h('button', { 'data-key': `end-${name}`, onClick: endNow }, 'End now'),
    h('button', { 'data-key': `quota-${name}`, 'aria-label': `${text} of ${name}`, onClick: () => askQuota(holder, teams, done) }, text),
  ];
}

/**
 * notes says what else decides a quota.
 * @param {Holder} holder
 * @param {boolean} withTeam
 */
function notes(holder, withTeam) {
  const { team, configured, problem, team_problem: teamProblem } = holder;
  return [
    withTeam && team && ['shares the quota of ', link(address('/teams', { q: team }), null, `team ${team}`)],
    temporaryText(holder), configured && 'set in the configuration file', problem, teamProblem,
  ].map((note) => note && h('p', { class: 'quotanote' }, h('small', null, note)));
}

/** @param {number} n @param {number} most */
function ofMost(n, most) { return most ? `${num(n)} of ${num(most)}` : num(n); }

/**
 * usage has marks where the guarantee and the limit are.
 * @param {Holder} holder
 * @param {number} most
 */
function usage({ held_gpus: held, limit_gpus: limit, guarantee_gpus: guarantee, team }, most) {
  if (!limit && !guarantee) return !team && h('span', { class: 'dim' }, 'no quota');
  const within = Math.min(held, guarantee);
  /** @type {(gpus: number, kind: string) => Content} */
  const mark = (gpus, kind) => gpus > 0 && h('i', { class: `mark ${kind}`, 'aria-hidden': 'true', style: { left: percentage(gpus / most) } });
  return [
    h('div', { class: 'quota' }, bar([
      { share: within / most, class: 'held', name: 'guaranteed' },
      { share: (held - within) / most, class: guarantee ? 'over' : 'held', name: 'allocated' },
    ]), mark(guarantee, 'g'), mark(limit, 'l')),
    h('span', { class: 'dim' },
      limit ? `${Math.round(100 * held / limit)} % of its limit` : `${held > guarantee ? 'above' : 'within'} its guarantee`),
  ];
}
