// @ts-check
// Pools: how much they have, who waits, what they lend, and their mode.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { sure } from './dialogs.js';
import { matcher } from './filters.js';
import { totals } from './fleet.js';
import { options } from './forms.js';
import { call } from './net.js';
import { address } from './place.js';
import { mayRun } from './roles.js';
import { badge, bar, facts, link, table } from './ui.js';
import { useTopics, useUpdate } from './view.js';
import { clock, count, num, percent, span } from './words.js';

/** @typedef {Api<'Pool'>} Pool */
/** @typedef {Api<'PoolMode'>['mode']} Mode */

/** @type {Record<Mode, string>} */
const modes = {
  static: 'Whole, exclusive GPUs. Running tasks keep their allocation.',
  shadow: 'Like static, but reports what dynamic would do.',
  dynamic: 'MIG slices and fractional GPUs. Idle GPUs may be reclaimed.',
};

/** @param {ViewProps} props */
export function Pools({ store, filters }) {
  const [outcome, setOutcome] = useState('');
  const update = useUpdate();
  useTopics(store, ['pools']);
  useTopics(store, ['fleet'], undefined, 2000);

  /** @param {Pool} pool @param {Mode} mode */
  async function setMode(pool, mode) {
    if (await sure(`Set pool ${pool.name} to ${mode}?`, modes[mode], 'Set mode')) {
      /** @type {Api<'PoolMode'>} */
      const body = { mode, expected: { mode: pool.mode } };
      await call(`/v1/pools/${encodeURIComponent(pool.name)}/mode`, { method: 'PUT', body })
        .then((now) => setOutcome(`Pool ${now.name} is ${now.mode}. ${now.affects ?? ''}`), (error) => setOutcome(error.message));
      await store.loadPools();
    }
    update(); // The choice shows again what is in force.
  }

  const match = matcher(filters.q);
  const list = store.pools.filter((pool) => !match || match(pool.name));
  return [
    h('p', { role: 'status', class: 'tools dim' }, outcome || store.pools.length > 0 && count(list.length, 'pool')),
    h('div', { class: 'cards' }, list.map((pool) => poolCard(pool, totals(store.fleet, pool.name), mayRun(store.self) && h('select', {
      'aria-label': `Mode of pool ${pool.name}`,
      'data-key': `mode${pool.name}`,
      'data-do': 'mode',
      value: pool.mode,
      onChange: (/** @type {{currentTarget: HTMLSelectElement}} */ event) => setMode(pool, /** @type {Mode} */ (event.currentTarget.value)),
    }, options(Object.keys(modes)))))),
  ];
}

/** @param {Pool} pool @param {ReturnType<typeof totals>} sum @param {Content} modeChoice */
function poolCard(pool, sum, modeChoice) {
  const share = (/** @type {number} */ n) => (pool.gpus ? n / pool.gpus : 0);
  return h('section', { class: 'card', key: pool.name, 'aria-label': `Pool ${pool.name}` },
    h('div', { class: 'row' }, h('h2', null, link(address('/', { pool: pool.name }), { 'data-key': `pool${pool.name}` }, pool.name)),
      badge('mode', pool.mode), modeChoice),
    bar([
      { share: share(pool.held_gpus - sum.idle), class: 'held', name: 'allocated' },
      { share: share(Math.min(sum.idle, pool.held_gpus)), class: 'idle', name: 'allocated but idle' },
      { share: share(pool.unusable), class: 'bad', name: 'unusable' },
    ]),
    facts([
      ['GPUs', num(pool.gpus)], ['held', `${num(pool.held_gpus)}, ${Math.round(100 * share(pool.held_gpus))}%`],
      ['free', num(pool.free_gpus)], ['kept', pool.kept_gpus], ['unusable', num(pool.unusable)], ['hosts', num(pool.hosts)],
      ['running', num(pool.running)], ['idle tasks', num(pool.idle)], ['parked', num(pool.parked)],
      ['queued', pool.capacity ? `${num(pool.waiting)} of ${num(pool.capacity)}` : num(pool.waiting)],
      ['utilisation', sum.known > 0 ? percent(sum.busyGPUs / sum.known) : 'unknown'],
      ['reserve', pool.reserve_gpus && `${num(pool.reserve_gpus)} GPUs`], ['borrows from', pool.borrow_from?.join(', ')], ['queue TTL', pool.ttl],
    ], 'tight'),
    pool.fallback && h('p', { class: 'note' }, `Automatic fallback to static: ${pool.fallback}`),
    pool.mode_why && h('p', { class: 'dim' }, `${pool.mode} since ${clock(pool.mode_since)}, set by ${pool.mode_by}: ${pool.mode_why}`),
    !!pool.mode_log?.length
      && h('details', null, h('summary', null, 'Moves before the fallback'), h('ul', null, pool.mode_log.map((move) => h('li', null, move)))),
    pool.shadow && h('p', { class: 'dim' }, pool.shadow.sentence),
    pool.warning && h('p', { class: 'note' }, `Note: ${pool.warning}.`),
    !!pool.lent?.length && table(`Lent by ${pool.name}`, loanColumns, pool.lent));
}

/** @type {import('./ui.js').Column<Api<'Loan'>>[]} */
const loanColumns = [
  { name: 'Lent to', cell: (loan) => loan.borrower },
  { name: 'GPUs now', class: 'n', cell: (loan) => num(loan.gpus) },
  { name: 'GPU hours', class: 'n', cell: (loan) => num(loan.gpu_hours) },
  { name: 'Loans', class: 'n', cell: (loan) => num(loan.loans) },
  { name: 'Reclaimed', class: 'n', cell: (loan) => (loan.called ? `${num(loan.called)}, ${span(loan.mean_s)} on average` : '0') },
];
