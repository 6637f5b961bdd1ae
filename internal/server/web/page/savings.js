// GPUs held here, beside what a static site would have held for the same tasks: the
// server's books (docs/savings.md) by day and pool, and below them the last minutes, which
// this page samples while it is open.
import { el, fill, table } from './dom.js';
import { chart } from './chart.js';
import { daySteps, modelSavings } from './modelsavings.js';
import { call } from './net.js';
import { clock, num, percent, span } from './words.js';

export function savings(root, store) {
  const books = el('section', { 'aria-label': 'Accounting' }), now = el('section', { 'aria-label': 'While this page is open' });
  let timer = null, closed = false, days = null, plot = null;
  fill(root, books, now);

  async function load() {
    clearTimeout(timer);
    try {
      const [byDay, byPool] = await Promise.all([call('/v1/report?by=day'), call('/v1/report?by=pool')]);
      if (closed) return;
      report(byDay, byPool);
    } catch (e) { if (!closed) fill(books, el('p', { role: 'alert', class: 'fault' }, e.message)); }
    timer = setTimeout(load, 30000);
  }

  function report(byDay, byPool) {
    const t = byDay.total;
    const many = byDay.rows.some((r) => r.hours > 0);
    if (many) {
      days ??= chart('GPUs by day', [{ key: 'would', name: 'static allocation', style: 'would' }, { key: 'held', name: 'allocated', style: 'held' }]);
      requestAnimationFrame(() => days.show(daySteps(byDay.rows, (r) => ({ held: r.held_gpu_hours / r.hours, would: r.static_gpus_mean }))));
    }
    fill(books, byDay.models && modelSavings(byDay.models), el('div', { class: 'tiles' }, [
      ['saved', saved(t.held_gpu_hours, t.static_gpu_hours)], ['GPU hours allocated', num(t.held_gpu_hours)], ['of those idle', num(t.held_idle_gpu_hours)],
      ['static: GPU hours allocated', num(t.static_gpu_hours)], ['static: of those idle', num(t.static_idle_gpu_hours)], ['static: peak GPUs', num(t.static_gpus_peak)],
    ].map(([k, v]) => el('div', { class: 'card' }, el('div', { class: 'dim' }, k), el('div', { class: 'big' }, v)))),
    el('p', { class: 'dim' }, `From ${clock(byDay.since)} to ${clock(byDay.until)}. Static allocation means whole GPUs for the entire run of a task, even while it is parked.`),
    many ? el('div', { class: 'card' }, el('h2', null, 'By day, on average'), days.element) : null,
    el('h2', null, 'By pool'), table('By pool', columns('Pool', (r) => r.pool), byPool.rows, 'No data yet.'),
    many ? el('details', null, el('summary', { 'data-key': 'daytable' }, 'By day, as a table'), table('By day', columns('Day', (r) => r.day), byDay.rows, '')) : null);
  }

  function live() {
    const s = store.samples;
    if (store.self.tenant || s.length === 0) return;
    const last = s.at(-1);
    plot ??= chart('GPUs allocated while this page is open', [{ key: 'would', name: 'static allocation', style: 'would' }, { key: 'held', name: 'allocated', style: 'held' }, { key: 'busy', name: 'utilised', style: 'busy' }]);
    fill(now, el('h2', null, 'Tasks, while this page is open'),
      el('p', null, `${num(last.held)} GPUs are allocated where static allocation would need ${num(last.would)}: ${saved(last.held, last.would)} saved, over the last ${span((last.at - s[0].at) / 1000)}.`),
      el('div', { class: 'card' }, plot.element),
      el('details', null, el('summary', { 'data-key': 'savingstable' }, 'As a table'), table('Samples', sampled, s.filter((_, i) => i % Math.ceil(s.length / 60) === 0).reverse(), '')));
    requestAnimationFrame(() => plot.show(s)); // once it has a width
  }

  load();
  return { update(topics) { if (topics.has('samples')) live(); }, filter() {}, close() { closed = true; clearTimeout(timer); } };
}

function saved(held, would) { return would > 0 ? percent(1 - held / would) : '–'; }

function columns(name, cell) {
  return [
    { name, cell },
    { name: 'GPU hours allocated', class: 'n', cell: (r) => num(r.held_gpu_hours) },
    { name: 'Of those idle', class: 'n', cell: (r) => num(r.held_idle_gpu_hours) },
    { name: 'Static GPU hours', class: 'n', cell: (r) => num(r.static_gpu_hours) },
    { name: 'Static, idle', class: 'n', cell: (r) => num(r.static_idle_gpu_hours) },
    { name: 'Saved', class: 'n', cell: (r) => saved(r.held_gpu_hours, r.static_gpu_hours) },
    { name: 'Static, peak', class: 'n', cell: (r) => num(r.static_gpus_peak) },
    { name: 'In use, peak', class: 'n', cell: (r) => (r.in_use_gpus_peak == null ? '–' : num(r.in_use_gpus_peak)) },
    { name: 'Mean wait', class: 'n', cell: (r) => (r.placed ? span(r.waited_s / r.placed) : '–') },
  ];
}

const sampled = [
  { name: 'At', cell: (s) => clock(new Date(s.at), true) }, { name: 'Allocated', class: 'n', cell: (s) => num(s.held) },
  { name: 'Static allocation', class: 'n', cell: (s) => num(s.would) }, { name: 'Utilised', class: 'n', cell: (s) => num(s.busy || 0) },
];
