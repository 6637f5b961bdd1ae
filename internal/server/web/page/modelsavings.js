// The models' part of the Savings page.
import { el, table } from './dom.js';
import { chart } from './chart.js';
import { goodShare } from './modelrequests.js';
import { num, percent } from './words.js';

const saved = (held, would) => (would > held ? percent(1 - held / would) : 'nothing');
const spent = (d) => d.held_gpu_hours + (d.kept_gpu_hours ?? 0);
const hours = (h) => (h > 0 && h < 0.1 ? h.toFixed(4) : num(h));

const figures = [
  { name: 'Saved against dedicated', cell: (d) => saved(spent(d), d.dedicated_gpu_hours) },
  { name: 'Saved against static packing', cell: (d) => saved(spent(d), d.static_gpu_hours) },
  { name: 'Good requests', cell: (d) => goodShare(d.good, d.judged) },
  { name: 'GPU hours held', cell: (d) => hours(d.held_gpu_hours) },
  { name: 'Dedicated: GPU hours', cell: (d) => hours(d.dedicated_gpu_hours) },
  { name: 'Static packing: GPU hours', cell: (d) => hours(d.static_gpu_hours) },
];

// modelSavings renders the key models of GET /v1/report.
export function modelSavings(report) {
  const plot = chart('GPUs of models by day', [
    { key: 'dedicated', name: 'dedicated GPUs', style: 'would' }, { key: 'packed', name: 'static packing', style: 'busy' }, { key: 'held', name: 'held', style: 'held' }]);
  const steps = daySteps(report.days, (d) => ({ dedicated: d.dedicated_gpu_hours / d.hours, packed: d.static_gpu_hours / d.hours, held: d.held_gpu_hours / d.hours }));
  if (steps.length) requestAnimationFrame(() => plot.show(steps));
  return [
    el('h2', null, 'Models'),
    el('div', { class: 'tiles' }, figures.map((f) => el('div', { class: 'card' }, el('div', { class: 'dim' }, f.name), el('div', { class: 'big' }, f.cell(report))))),
    el('p', { class: 'dim' }, 'A model counts from its first answer until a day after its last. Static packing keeps all such models awake, on as few GPUs as their memory allows.'),
    el('div', { class: 'card' }, el('h2', null, 'GPUs by day, on average'), plot.element),
    el('details', null, el('summary', { 'data-key': 'modeldays' }, 'By day, as a table'),
      table('Models by day', [{ name: 'Day', cell: (d) => d.day }, ...figures.map((f) => ({ ...f, class: 'n' }))], report.days, '')),
    el('h2', null, "Tasks, including the models' workers"),
  ];
}

// daySteps gives each day a level from its start to its end, and the days without figures a level of 0.
export function daySteps(days, valuesOf) {
  const steps = [];
  for (const day of days.filter((d) => d.hours > 0)) {
    const at = Date.parse(day.day);
    if (steps.at(-1)?.at < at) steps.push({ at: steps.at(-1).at }, { at });
    steps.push({ at, ...valuesOf(day) }, { at: at + 86400000, ...valuesOf(day) });
  }
  return steps;
}
