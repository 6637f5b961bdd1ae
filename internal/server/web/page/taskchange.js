// @ts-check
// The forms that change the time limit or the priority of tasks.
import { h } from './vendor/preact.js';
import { ask } from './dialogs.js';
import { field, options, textInput } from './forms.js';
import { call } from './net.js';

/** @typedef {import('./forms.js').Submission} Submission */
/** @typedef {(body: Pick<Api<'TaskChange'>, 'priority' | 'max_runtime'>, submission: Submission) => Promise<unknown>} Change */

/**
 * changeTask is refused if the setting is no longer that of task. It then updates task, so that a second try replaces it.
 * @param {Api<'Task'>} task
 * @param {Parameters<Change>[0]} change
 * @param {Submission} submission
 */
export async function changeTask(task, change, submission) {
  const adds = change.max_runtime?.startsWith('+'); // That loses nobody's change.
  const expected = change.priority ? { priority: task.priority } : { max_runtime: task.max_runtime ?? null };
  /** @type {Api<'TaskChange'>} */
  const body = { ...change, expected: adds ? undefined : expected };
  const headers = { 'Idempotency-Key': `${submission.headers['Idempotency-Key']}.${task.id}` };
  try {
    await call(`/v1/tasks/${task.id}/change`, { method: 'POST', body, headers });
  } catch (error) {
    Object.assign(task, /** @type {Fault} */ (error).current);
    throw error;
  }
}

/**
 * @param {string} subject
 * @param {string | undefined} present The limit, if there is one task and it has one.
 * @param {Change} change
 */
export function askTimeLimit(subject, present, change) {
  const hint = '+2h adds to the limit. 8h, 90 (minutes) or 1-00:00:00 sets the total, and none lifts it.';
  ask(`Time limit of ${subject}`, [
    present && h('p', null, `It is ${present} now.`), field('Time limit', textInput('max_runtime', { required: true }), hint),
  ], 'Change the limit', change);
}

/** @param {string} subject @param {string | undefined} present @param {Change} change */
export function askPriority(subject, present, change) {
  const choice = h('select', { name: 'priority' }, options(['high', 'normal', 'low'], present));
  ask(`Priority of ${subject}`, field('Priority', choice, 'High priority that you set goes before fair share. It preempts no other tenant.'),
    'Change the priority', change);
}
