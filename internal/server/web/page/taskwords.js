// @ts-check
// How tasks are named and timed in every view.
import { h } from './vendor/preact.js';
import { badge, link } from './ui.js';
import { clock, num, span } from './words.js';

/** @param {Api<'Task'>} task */
export function hasEnded(task) { return ['succeeded', 'failed', 'cancelled', 'expired'].includes(task.state); }

/**
 * commandLine writes a command as it would be typed into a shell.
 * @param {string[] | null} [command]
 * @returns {string}
 */
export function commandLine(command) {
  const words = command ?? [];
  if (words[1] === 'slurm' && words[2] === '_job') { // Show what the user typed, and not the job's supervisor.
    const [first = '', ...rest] = words.slice(3);
    return commandLine(/^--(script|wrap)=/.test(first) ? ['sbatch', first.replace('--script=', ''), ...rest].filter(Boolean) : words.slice(3));
  }
  if (words.length === 3 && words[0] === 'sh' && words[1] === '-c') return words[2];
  return words.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(' ');
}

/** @param {Api<'Task'>} task */
export function taskName(task) { return task.name || commandLine(task.command).slice(0, 200) || (task.redacted ? 'task' : 'lease'); }

/**
 * rowLink leads to the task of an overview's row, or to its sweep. Another tenant's task has no page.
 * @param {Api<'TaskRow'>} row
 */
export function rowLink({ task, count }) {
  const name = taskName(task) + (task.array && count === 1 ? `[${task.index}]` : '');
  const href = count > 1 ? `/tasks?array=${task.array}` : `/tasks/${task.id}`;
  return h('span', { class: 'taskname' },
    task.redacted ? h('span', { class: 'dim' }, task.array ? 'sweep' : 'task')
      : link(href, { class: 'clip', title: name, 'data-key': `task${task.id}` }, name),
    ' ', h('small', null, count > 1 ? `× ${num(count)}` : `#${task.id}`));
}

/**
 * rowBadge names a state only if all tasks of the row have it, and otherwise counts those that differ.
 * @param {Api<'TaskRow'>} row
 */
export function rowBadge({ task, count, held = 0, parked = 0 }) {
  if (hasEnded(task)) return badge(count > 1 ? 'ended' : task.state);
  if (held === count) return badge('queued', 'held');
  if (parked === count) return badge('parked');
  return [badge(count === 1 || task.state === 'queued' ? task.state : 'running'), exceptions(held, parked)];
}

/** @param {number} held @param {number} parked */
export function exceptions(held, parked) {
  return held + parked > 0 && h('small', null, held ? ` ${num(held)} held` : ` ${num(parked)} parked`);
}

/** @param {Api<'Task'>} task */
export function requestText(task) { return (task.resized || task.request).replace(' whole GPU', ' GPU'); }

/**
 * roughSpan leaves out the seconds after the first minute, so that a page that stays open is calm.
 * @param {number} seconds
 */
export function roughSpan(seconds) { return span(seconds < 60 ? seconds : 60 * Math.floor(seconds / 60)); }

/** @param {string} time */
export function timeSince(time) { return roughSpan((Date.now() - Date.parse(time)) / 1000); }

/** @param {string} time */
export function timeUntil(time) { return roughSpan((Date.parse(time) - Date.now()) / 1000); }

/**
 * timeLeft says what ends a running task first: a booking of its GPUs, or its time limit.
 * @param {{runs_until?: string, interruption?: Api<'Interruption'>}} task
 * @param {string} [suffix] It follows the time that the limit leaves.
 */
export function timeLeft({ runs_until: until, interruption }, suffix = ' left') {
  if (!interruption) return until && timeUntil(until) + suffix;
  return h('span', { class: 'interruption' }, `${interruption.maintenance ? 'maintenance' : 'preempted'} in ${timeUntil(interruption.at)}`);
}

/** @param {Api<'Task'>} task */
export function startText(task) {
  if (task.held) return 'on hold';
  if (task.expires_first) return `may expire${task.waits_until ? ` at ${clock(task.waits_until)},` : ''} before it can start`;
  const cause = task.awaits_maintenance ? ', after maintenance' : '';
  if (task.start_by) return `starts by ${clock(task.start_by)} at the latest${cause}`;
  if (task.expected_start) return `starts about ${clock(task.expected_start)}${task.may_start_sooner ? ' or sooner' : ''}${cause}`;
  if (task.begin && Date.parse(task.begin) > Date.now()) return `not before ${clock(task.begin)}`;
  if (task.awaits_maintenance) return 'after maintenance';
  if (task.quota_room_at) return `once its quota has room, about ${clock(task.quota_room_at)}`;
  return task.reason.code === 'waiting_for_tasks' ? 'after other tasks' : 'start unknown';
}

/**
 * idList writes IDs in order, and consecutive ones as a range.
 * @param {number[]} ids
 */
export function idList(ids) {
  /** @type {number[][]} */
  const ranges = [];
  for (const id of ids.toSorted((a, b) => a - b)) {
    const range = ranges.at(-1);
    if (range?.[1] === id - 1) range[1] = id;
    else ranges.push([id, id]);
  }
  return ranges.map(([first, last]) => (first === last ? `#${first}` : `#${first}–${last}`)).join(', ');
}

/** @param {Api<'Task'>} task */
export function slicesOf(task) { return (task.members ?? []).flatMap((member) => member.slices ?? []); }

/**
 * meanUse returns the utilisation of slices from 0 to 1, weighted by their size, or null if none was measured.
 * @param {Api<'Slice'>[]} slices
 */
export function meanUse(slices) {
  const measured = slices.flatMap(({ milli, use }) => (use && use.compute >= 0 ? [{ milli, compute: use.compute }] : []));
  const size = measured.reduce((sum, { milli }) => sum + milli, 0);
  return size ? measured.reduce((sum, { milli, compute }) => sum + milli * compute, 0) / size : null;
}

/**
 * placeText names a task's GPUs, or its hosts if the GPUs are too many or are not shown.
 * @param {Api<'Task'>} task
 */
export function placeText(task) {
  const gpus = [...new Set(slicesOf(task).map((slice) => slice.gpu))];
  const hosts = [...new Set((task.members ?? []).map((member) => member.host))];
  if (hosts.length > 1) return `${num(hosts.length)} hosts`;
  return gpus.length ? `GPU ${gpus.join(', ')}` : hosts.join();
}
