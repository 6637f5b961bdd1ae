// @ts-check
// The cards of a task's page that are text: why it waits or how it ended, its settings, and its history.
import { h } from './vendor/preact.js';
import { commandLine, hasEnded, placeText, requestText, roughSpan, startText, timeLeft, timeSince } from './taskwords.js';
import { card, facts, link, tenantName } from './ui.js';
import { clock, mib, num } from './words.js';

const bullets = (/** @type {string[] | null | undefined} */ items) => !!items?.length && h('ul', null, items.map((item) => h('li', null, item)));
const taskLinks = (/** @type {number | number[] | null | undefined} */ ids) =>
  ids && [ids].flat().map((id) => [link(`/tasks/${id}`, null, `#${id}`), ' ']);
const code = (/** @type {string | undefined} */ text) => text && h('code', null, text);

/**
 * borrowedNote leads the page of a task that can be preempted, in the words of gpupool run.
 * @param {Api<'Task'>} task
 */
export function borrowedNote({ borrowed }) {
  return borrowed && h('p', { class: 'note borrowed' },
    `${borrowed[0].toUpperCase()}${borrowed.slice(1)}; it then restarts from the beginning or from its own checkpoint.`);
}

/**
 * reasonCard is left out for a task that simply runs or has succeeded.
 * @param {Api<'Explanation'>} explained
 */
export function reasonCard(explained) {
  const { task, message, detail, sooner } = explained;
  if (task.state === 'succeeded') return null;
  if (task.state === 'running') return task.plan && h('p', { class: 'note' }, `This task ${task.plan.text}.`);
  const title = hasEnded(task) ? 'How it ended' : `Why it is ${task.state}`;
  return h('section', { class: `card reason ${task.state}` }, h('h2', null, title), h('p', { class: 'say' }, message || explained.code),
    task.state === 'queued' && queueFacts(explained), !task.members && bullets(detail),
    !!sooner?.length && [h('h3', null, 'To start sooner'), bullets(sooner)]);
}

/** @param {Api<'Explanation'>} explained */
function queueFacts({ task, code: reason, ahead = 0, behind, reservation }) {
  const eligible = !task.held && reason !== 'waiting_for_tasks' && reason !== 'waiting_for_begin';
  const late = !task.start_by && !task.expires_first && task.expected_start_late;
  return facts([
    ['Position', eligible && `${num(ahead + 1)} in the queue${behind ? `: ${behind}` : ''}`],
    ['Start', startText(task).replace(/^starts? /, '') + (late ? ` (p90: ${clock(late)})` : '')],
    ['Waited', timeSince(task.submitted)],
    ['Reserved', reservation?.gpus?.length && `GPU ${reservation.gpus.join(', ')}`],
    ['Expires', task.waits_until && `${clock(task.waits_until)}, if it still waits for other tenants`],
  ]);
}

/** @param {Api<'Exit'>} exit */
function exitText({ lost, code: status, signal, oom }) {
  return lost ? `unknown: ${lost}` : [`code ${status}`, signal, oom && 'out of memory'].filter(Boolean).join(', ');
}

/** @param {Api<'Explanation'>} explained @param {Api<'Self'>} self */
export function detailsCard({ task, detail }, self) {
  const { forecast } = task;
  return card('Details', facts([
    ['Command', code(commandLine(task.command)) || 'none: it is a lease'],
    ['Directory', code(task.dir)],
    ['Output file', code(task.output_file)],
    ['Image', code(task.image)],
    ['Volumes', task.volumes?.map((v) => `${v.source} at ${v.target}${v.read_only ? ', read-only' : ''}`).join('; ')],
    ['Network', task.network],
    ['Tenant', [tenantName(task.tenant, self), task.user && task.user !== task.tenant && ` as user ${task.user}`]],
    ['Request', `${requestText(task)} in pool ${task.pool}`],
    ['Size range', (task.min_gpus || task.max_gpus) && `${num(task.min_gpus ?? task.gpus)} to ${num(task.max_gpus ?? task.gpus)} GPUs`],
    ['Host', [task.cpus && `${num(task.cpus)} cores`, task.memory_mib && mib(task.memory_mib)].filter(Boolean).join(', ')],
    ['Runs on', placeText(task)],
    ['Kind of GPU', task.kind],
    ['Isolation', task.enforcement],
    ['Priority', [task.priority, task.class].filter(Boolean).join(', ')],
    ['Submitted', clock(task.submitted)],
    ['Run time', task.started && roughSpan(task.run_seconds ?? 0)],
    ['Expected', !hasEnded(task) && forecast && forecast.p50 !== task.max_runtime && `${forecast.p50} (p90: ${forecast.p90})`],
    ['Time limit', task.max_runtime && [task.max_runtime, timeLeft(task) && [', ', timeLeft(task)]]],
    ['Deadline', task.deadline && clock(task.deadline)],
    ['Ended', task.ended && clock(task.ended)],
    ['Exit', task.exit && exitText(task.exit)],
    ['Restarts', task.restarts],
    ['Last restart', task.restart_reason?.message],
    ['Checkpoints', task.checkpoint_every && `every ${task.checkpoint_every}`],
    ['When idle', task.on_idle],
    ['After', taskLinks(task.after)],
    ['After any', taskLinks(task.after_any)],
    ['Rerun of', taskLinks(task.rerun_of)],
    ['Rerun as', taskLinks(task.rerun_as)],
  ]), task.members && h('details', null, h('summary', { 'data-key': 'allocation' }, 'Allocation'), bullets(detail)));
}

/**
 * isMilestone leaves out the steps by which the scheduler prepares and frees GPUs.
 * @param {Api<'Event'>} event
 */
export function isMilestone(event) {
  const steps = ['gap', 'part.carved', 'part.freed', 'member.started', 'member.exited', 'lease.renewed', 'lease.closing', 'task.forgotten'];
  return !steps.includes(event.kind) && !(event.kind === 'task.state' && /** @type {{state: string}} */ (event.fact).state === 'starting');
}

export const eventsLost = 'The server keeps its latest events in memory, and a restart clears them.';

/**
 * historyCard says so if the events do not reach back to the task's submission.
 * @param {Api<'Event'>[]} events
 */
export function historyCard(events) {
  const milestones = events.filter((event) => isMilestone(event) && event.kind !== 'task.use');
  const shown = milestones.slice(-100);
  const lacks = !events.some((event) => event.kind === 'task.submitted') ? `Earlier events are no longer kept. ${eventsLost}`
    : shown.length < milestones.length && 'These are its last 100 events.';
  return card('History', lacks && h('p', { class: 'dim' }, lacks), h('ol', { class: 'told' }, shown.map((event) =>
    h('li', null, h('time', { dateTime: event.at }, clock(event.at, true)), h('span', null, event.text)))));
}
