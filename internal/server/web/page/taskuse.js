// @ts-check
// The plots of a task's GPU utilisation and memory.
import { h } from './vendor/preact.js';
import { plot } from './chart.js';
import { hasEnded, meanUse, slicesOf } from './taskwords.js';
import { card, facts, meter } from './ui.js';
import { mib, num, percent } from './words.js';

const maxListedSlices = 8;

/** @param {Api<'Task'>} task @param {Api<'UseHistory'>} history */
export function useCard(task, history) {
  const slices = slicesOf(task);
  const { gpu_utilization: mean = -1, gpu_memory_mib: peak } = task.consumed ?? {};
  const periods = periodsOf(history);
  if (periods.length === 0) {
    return (slices.length > 0 || mean >= 0) && card('GPU use', facts([['Mean', mean >= 0 && percent(mean)], ['Peak memory', peak && mib(peak)]]),
      h('p', { class: 'dim' }, hasEnded(task) ? 'Its samples are no longer kept.' : 'Nothing has been measured yet.'));
  }
  const now = meanUse(slices);
  const mostGiB = Math.max(...periods.map((period) => period.memory));
  const sizeGiB = slices.reduce((sum, slice) => sum + (slice.memory_mib ?? 0), 0) / 1024;
  /** @type {(name: string, ...notes: (string | false)[]) => Content} */
  const heading = (name, ...notes) =>
    h('div', { class: 'row cardhead' }, h('h2', null, name), h('span', { class: 'dim' }, notes.filter(Boolean).join(' · ')));
  return h('section', { class: 'card use' },
    heading('GPU utilisation', now !== null && `${percent(now)} now`, mean >= 0 && `mean ${percent(mean)}`),
    plot({ title: 'GPU utilisation', periods, smooth: true, top: 1, format: percent,
      series: [{ key: 'compute', name: 'utilisation', style: 'held', area: true }] }),
    slices.length > 1 && slices.length <= maxListedSlices
      && facts(slices.map(({ gpu, use }) => [`GPU ${gpu}`, use && use.compute >= 0 && meter(use.compute, percent(use.compute))])),
    mostGiB >= 0 && [
      heading('GPU memory', `peak ${mib(1024 * mostGiB)}`),
      plot({ title: 'GPU memory', periods, smooth: true, top: sizeGiB > mostGiB ? Math.ceil(sizeGiB) : undefined,
        format: (gib) => `${num(gib)} GiB`, series: [{ key: 'memory', name: 'memory', style: 'memory', area: true }] }),
    ]);
}

/**
 * periodsOf bridges a late sample, but leaves a gap where the task was parked or queued.
 * @param {Api<'UseHistory'>} history
 */
function periodsOf({ points, step_s: step }) {
  return points.map((point, i) => {
    const from = Date.parse(point.at);
    const next = Date.parse(points[i + 1]?.at);
    return { from, to: next - from <= 4000 * step ? next : from + 1000 * step, compute: point.compute, memory: point.memory_mib / 1024 };
  });
}
