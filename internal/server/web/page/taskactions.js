// @ts-check
// The buttons of a task or a sweep. The page offers only what the server would accept.
import { h } from './vendor/preact.js';
import { ask, sure } from './dialogs.js';
import { field, textInput } from './forms.js';
import { call } from './net.js';
import { address, go } from './place.js';
import { mayRun } from './roles.js';
import { askPriority, askTimeLimit, changeTask } from './taskchange.js';
import { hasEnded } from './taskwords.js';
import { count } from './words.js';

export const stopping = 'A running task gets SIGTERM, and SIGKILL after its grace period.';

/** @typedef {Api<'Task'>} Task */
/** @typedef {{refuse: (why: string) => void, done: () => void}} Outcome What follows an objection of the server, and a success. */

/**
 * @typedef {object} Action
 * @property {string} name
 * @property {string} text
 * @property {(task: Task, self: Api<'Self'>, allowed: string[]) => unknown} [when] By default, if the server lists it as allowed.
 * @property {string} [warning]
 * @property {(task: Task, done: () => void) => void} [form]
 * @property {boolean} [array]
 */

/** @type {Action[]} */
const actions = [
  { name: 'hold', text: 'Hold', when: (task) => task.state === 'queued' && !task.held },
  { name: 'release', text: 'Release', when: (task) => task.state === 'queued' && task.held },
  { name: 'limit', text: 'Time limit', when: (task) => !hasEnded(task), form: changeForm(askTimeLimit, 'max_runtime') },
  { name: 'priority', text: 'Priority', when: (task, self) => task.state === 'queued' && mayRun(self), form: changeForm(askPriority, 'priority') },
  { name: 'park', text: 'Park', warning: 'The task is suspended, and its GPUs are lent to others until it is woken.' },
  { name: 'wake', text: 'Wake', when: (task) => task.state === 'parked' },
  { name: 'resize', text: 'Resize', form: resizeForm },
  { name: 'preempt', text: 'Requeue', warning: 'The task is stopped and queued again. Work since its last checkpoint is lost.' },
  { name: 'rerun', text: 'Rerun', when: (task, self, allowed) => allowed.includes('rerun') && !task.rerun_as },
  { name: 'cancel', text: 'Stop', when: (task) => !hasEnded(task), warning: `The task is cancelled for good. ${stopping}` },
];

/**
 * @param {typeof askPriority} form
 * @param {'priority' | 'max_runtime'} key
 * @returns {Action['form']}
 */
function changeForm(form, key) {
  return ({ ...seen }, done) => form(`task ${seen.id}`, seen[key], (body, submission) => changeTask(seen, body, submission).then(done));
}

/** @param {Task} task @param {() => void} done */
function resizeForm(task, done) {
  ask(`Resize task ${task.id}`, [
    h('p', null, 'It is resized in place if possible, and otherwise restarted, if it allows that.'),
    field('GPUs per member', textInput('gpus', { required: true }), '4, 0.5 or auto'),
  ], 'Resize the task', (body) => call(`/v1/tasks/${task.id}/resize`, { method: 'POST', body }).then(done));
}

/** @param {Api<'Explanation'>} explained @param {Api<'Self'>} self @param {Outcome} outcome */
export function taskButtons({ task, actions: allowed }, self, outcome) {
  return actions.filter(({ name, when }) => (when ? when(task, self, allowed ?? []) : allowed?.includes(name)))
    .map((action) => button(action, task, outcome));
}

/** @param {Task} task @param {Api<'Progress'>} progress @param {Outcome} outcome */
export function sweepButtons(task, progress, outcome) {
  const unfinished = progress.running + progress.waiting;
  const rerunning = progress.after_reruns?.rerunning;
  const spared = rerunning ? ` It does not stop the rerun of ${count(rerunning, 'task')}, which is sweep ${progress.rerun_as}.` : '';
  const warning = `This cancels ${count(unfinished, 'task')} for good.${spared} ${stopping}`;
  return [
    !!progress.rerunnable && button({ name: 'rerun', text: 'Rerun failed tasks', array: true }, task, outcome),
    unfinished > 0 && button({ name: 'cancel', text: 'Stop', warning, array: true }, task, outcome),
  ];
}

/** @param {Action} action @param {Task} task @param {Outcome} outcome */
function button({ name, text, warning, array, form }, task, { refuse, done }) {
  const cancels = name === 'cancel';
  const subject = array ? 'sweep' : 'task';
  async function act() {
    const title = `${text} ${subject} ${array ? task.array : task.id}${task.name ? ` (${task.name.slice(0, 60)})` : ''}?`;
    if (warning && !await sure(title, h('p', null, warning), `${text} the ${subject}`, { danger: cancels })) return;
    refuse('');
    try {
      const answer = await call(address(`/v1/tasks/${task.id}${cancels ? '' : `/${name}`}`, { array }), { method: cancels ? 'DELETE' : 'POST' });
      if (name !== 'rerun') done();
      else go(array && answer.task.array ? `/tasks?array=${answer.task.array}` : `/tasks/${answer.task.id}`);
    } catch (error) {
      refuse(/** @type {Fault} */ (error).message);
    }
  }
  const onClick = form ? () => form(task, done) : act;
  return h('button', { key: name, class: cancels ? 'danger' : undefined, 'data-key': `do-${name}`, 'data-do': name, onClick }, text);
}
