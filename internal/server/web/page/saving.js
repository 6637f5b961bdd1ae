// @ts-check
// Compares the GPU hours that were held with what the same work would have held without gpupool.
import { h } from './vendor/preact.js';
import { dayMs, plot } from './chart.js';
import { goodShare } from './modelrequests.js';
import { card, facts, meter } from './ui.js';
import { percent } from './words.js';

/** @param {number} n */
export function hours(n) { return n > 0 && n < 0.1 ? '< 0.1' : n.toLocaleString('en', { maximumFractionDigits: n < 100 ? 1 : 0 }); }

/** @param {number} held @param {number} otherwise */
export function saved(held, otherwise) { return !otherwise ? '–' : otherwise > held ? percent(1 - held / otherwise) : 'nothing'; }

/**
 * spentByModels includes the GPUs that the floor kept empty, because nobody else could use them.
 * @param {Api<'ModelSavings'>} report
 */
export function spentByModels(report) { return report.held_gpu_hours + (report.kept_gpu_hours ?? 0); }

/** @param {Api<'ModelReport'>} report */
export function modelSaving(report) {
  const withSpent = (/** @type {Api<'ModelSavings'>} */ row) => ({ ...row, spent: spentByModels(row) });
  return card('The saving on models', comparison(withSpent(report), report.days.map(withSpent), [
    { key: 'spent', name: 'with gpupool', style: 'held', area: true },
    { key: 'static_gpu_hours', name: 'static packing', style: 'needed' },
    { key: 'dedicated_gpu_hours', name: 'dedicated GPUs', style: 'would' },
  ]), h('p', { class: 'dim' }, 'Good requests: ', goodShare(report.good, report.judged),
    '. A model counts from its first answer until a day after its last. ',
    'The hours with gpupool are sampled, count a slice by its memory, and include GPUs kept empty for models. ',
    'Static packing keeps all such models awake, on as few GPUs as their memory allows.'));
}

/**
 * savesOnTasks is false for someone who only runs on whole GPUs, and for a saving that rounds to 0 %.
 * @param {Api<'ReportRow'>} total
 */
export function savesOnTasks(total) { return total.static_gpu_hours > 1.005 * total.held_gpu_hours; }

/** @param {Api<'Report'>} report */
export function taskSaving({ total, rows, models }) {
  return savesOnTasks(total) && card('The saving on tasks', comparison(total, rows, [
    { key: 'held_gpu_hours', name: 'with gpupool', style: 'held', area: true },
    { key: 'static_gpu_hours', name: 'whole GPUs', style: 'would' },
  ]), h('p', { class: 'dim' }, 'Without slices and parking, each task would hold whole GPUs for its entire run.',
    models && " The models' workers count as tasks."));
}

/**
 * comparison shows the totals of each series against the first, and their daily means if there are several days.
 * @param {Record<string, any>} total
 * @param {Record<string, any>[]} days
 * @param {import('./chart.js').Series[]} series
 */
function comparison(total, days, series) {
  const most = Math.max(...series.map(({ key }) => total[key]));
  /** @type {(key: string, i: number) => string} */
  const text = (key, i) => `${hours(total[key])} GPU hours${i ? `: ${saved(total[series[0].key], total[key])} saved` : ''}`;
  const periods = days.filter((day) => day.hours > 0).map((day) => ({
    from: Date.parse(day.day), to: Date.parse(day.day) + dayMs,
    ...Object.fromEntries(series.map(({ key }) => [key, day[key] / day.hours])),
  }));
  return h('div', { class: 'comparison' },
    facts(series.map(({ key, name }, i) => [name, meter(total[key] / most, text(key, i), i ? 'would' : 'held')])),
    periods.length > 1 && [h('h3', null, 'GPUs by day, on average'), plot({ title: 'GPUs by day', periods, series, days: true })]);
}
