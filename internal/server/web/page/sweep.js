// @ts-check
// How far a sweep is, and where its reruns are.
import { h } from './vendor/preact.js';
import { bar, link } from './ui.js';
import { num } from './words.js';

/**
 * sweepProgress separates what the API counts together: parked from running tasks, and expired, cancelled and rerun tasks
 * from failed ones.
 * @param {Api<'Progress'>} progress
 */
export function sweepProgress({ size, succeeded, failed, running, waiting, parked = 0, expired = 0, cancelled = 0, after_reruns: rerun }) {
  const ended = rerun ?? { failed: failed - expired - cancelled, expired, cancelled, recovered: 0, rerunning: 0 };
  /** @type {[n: number, style: string, text?: string][]} */
  const all = [
    [succeeded, 'succeeded'], [ended.recovered, 'succeeded', 'succeeded in a rerun'], [ended.failed, 'failed'],
    [ended.expired, 'expired'], [ended.cancelled, 'cancelled'], [ended.rerunning, 'running', 'being rerun'],
    [running - parked, 'running'], [parked, 'idle', 'parked'], [waiting, 'queued'],
  ];
  const parts = all.filter(([n]) => n);
  return h('div', { class: 'progress' }, bar(parts.map(([n, style]) => ({ share: n / size, class: style }))),
    h('small', null, parts.map(([n, style, text = style]) => `${num(n)} ${text}`).join(', ')));
}

/**
 * rerunLinks connects a task or a sweep to its rerun, which has a number of its own.
 * @param {{rerun_of?: number, rerun_as?: number}} subject
 * @param {string} prefix The address of a rerun, without its number.
 */
export function rerunLinks({ rerun_of: original, rerun_as: rerun }, prefix) {
  return [['rerun of', original], ['rerun as', rerun]].filter(([, id]) => id)
    .map(([text, id]) => h('div', null, h('small', null, link(`${prefix}${id}`, null, `${text} #${id}`))));
}
