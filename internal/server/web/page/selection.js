// @ts-check
// Selects several unfinished tasks or sweeps in the Tasks tab, and acts on all of them.
import { h } from './vendor/preact.js';
import { useRef, useState } from './vendor/hooks.js';
import { sure } from './dialogs.js';
import { all, call } from './net.js';
import { address } from './place.js';
import { mayRun } from './roles.js';
import { stopping } from './taskactions.js';
import { askPriority, askTimeLimit, changeTask } from './taskchange.js';
import { hasEnded, idList, taskName } from './taskwords.js';
import { useUpdate } from './view.js';
import { count } from './words.js';

/** @typedef {Api<'Task'>} Task */
/** @typedef {Api<'TaskRow'>} Row */
/** @typedef {(task: Task) => boolean} Test */

/** @type {Test} */
const isQueued = (task) => task.state === 'queued';
const keyOf = (/** @type {Row} */ { task, count: folded }) =>
  (folded > 1 ? `sweep${task.array}${isQueued(task) ? 'queued' : 'running'}` : `task${task.id}`);

/**
 * useSelection takes the listed rows, and the filters with which they were listed.
 * @param {{self: Api<'Self'>, rows: Row[], filters: Filters, refuse: (why: string) => void, reload: () => void}} page
 */
export function useSelection({ self, rows, filters, refuse, reload }) {
  const update = useUpdate();
  const [outcome, setOutcome] = useState('');
  const [ticks] = useState(() => /** @type {Map<string, string>} */ (new Map())); // the filters with which each row was ticked
  const busy = useRef(false);

  // No action may reach a task that the user has not ticked. Under other filters, a folded row stands for other tasks.
  const listedWith = JSON.stringify(filters);
  const chosen = rows.filter((row) => ticks.has(keyOf(row)) && (row.count === 1 || ticks.get(keyOf(row)) === listedWith));
  for (const key of new Set(ticks.keys()).difference(new Set(chosen.map(keyOf)))) ticks.delete(key);

  function selectNone() {
    ticks.clear();
    update();
  }

  /**
   * act finds the tasks before any dialog opens, so that it names their number, and no others are affected.
   * @param {Test} applies
   * @param {(tasks: Task[], subject: string) => unknown} action
   */
  async function act(applies, action) {
    if (busy.current) return;
    busy.current = true;
    refuse('');
    setOutcome('');
    try {
      const tasks = (await Promise.all(chosen.map((row) => tasksOf(row, filters)))).flat().filter(applies);
      if (tasks.length > 0) await action(tasks, count(tasks.length, 'task'));
      else setOutcome('None of the selected tasks is still in a state to which that applies.');
    } catch (error) {
      refuse(/** @type {Fault} */ (error).message);
    }
    busy.current = false;
  }

  /** @type {typeof applyToAll} It keeps the selection if something is refused. */
  async function apply(...parameters) {
    const said = await applyToAll(...parameters).finally(reload);
    setOutcome(said);
    selectNone();
    return said;
  }

  /** @type {(verb: string, path: string, method?: string) => (tasks: Task[]) => unknown} */
  const post = (verb, path, method = 'POST') => (tasks) => apply(verb, tasks, ({ id }) => call(`/v1/tasks/${id}${path}`, { method }), []);

  /** @param {typeof askPriority} form @param {Test} applies */
  function change(form, applies) {
    const done = /** @type {number[]} */ ([]);
    act(applies, (tasks, subject) => form(subject, undefined, (body, submission) =>
      apply('Changed', tasks, (task) => changeTask(task, body, submission), done)));
  }

  const stop = () => act(() => true, async (tasks, named) => {
    const confirmed = await sure(`Stop ${named}?`, `They are cancelled for good. ${stopping}`, 'Stop them', { danger: true });
    if (confirmed) await post('Stopped', '', 'DELETE')(tasks);
  });
  /** @type {(name: string, text: string, onClick: () => void) => Content} */
  const button = (name, text, onClick) =>
    h('button', { 'data-key': `all-${name}`, 'data-do': `all-${name}`, class: name === 'cancel' ? 'danger' : undefined, onClick }, text);

  return {
    outcome: h('p', { role: 'status', class: 'note outcome' }, outcome),
    toolbar: chosen.length > 0 && h('div', { class: 'card row selected', role: 'group', 'aria-label': 'Selected tasks' },
      h('strong', null, `${count(chosen.reduce((n, row) => n + row.count, 0), 'task')} selected`),
      chosen.some((row) => isQueued(row.task) && (row.held ?? 0) < row.count)
        && button('hold', 'Hold', () => act((task) => isQueued(task) && !task.held, post('Held', '/hold'))),
      chosen.some((row) => row.held) && button('release', 'Release', () => act((task) => !!task.held, post('Released', '/release'))),
      button('limit', 'Time limit', () => change(askTimeLimit, () => true)),
      chosen.some((row) => isQueued(row.task)) && mayRun(self) && button('priority', 'Priority', () => change(askPriority, isQueued)),
      button('cancel', 'Stop', stop), button('none', 'Select none', selectNone)),
    checkbox: (/** @type {Row} */ row) => !row.task.redacted && !hasEnded(row.task) && h('input', {
      type: 'checkbox',
      checked: ticks.has(keyOf(row)),
      'data-key': `select-${keyOf(row)}`,
      'aria-label': `Select ${taskName(row.task)}, #${row.task.id}`,
      onClick() {
        if (!ticks.delete(keyOf(row))) ticks.set(keyOf(row), listedWith);
        update();
      },
    }),
  };
}

/**
 * applyToAll says which tasks it has acted on, or throws that together with the refusals. A task that has ended meanwhile is
 * no refusal.
 * @param {string} verb
 * @param {Task[]} tasks
 * @param {(task: Task) => Promise<unknown>} send
 * @param {number[]} done It gains the tasks' IDs. A form's second try leaves those out, so that +2h is not added twice.
 */
async function applyToAll(verb, tasks, send, done) {
  const ended = [];
  const refused = [];
  const earlier = new Set(done);
  const rest = tasks.filter((task) => !earlier.has(task.id));
  // The queued ones go first, so that none starts on GPUs that a stop frees.
  for (const task of rest.sort((a, b) => Number(isQueued(b)) - Number(isQueued(a)) || b.id - a.id)) {
    try {
      await send(task);
      done.push(task.id);
    } catch (error) {
      const { status, message } = /** @type {Fault} */ (error);
      if (status === 409 && await call(`/v1/tasks/${task.id}`).then(hasEnded, () => false)) ended.push(task.id);
      else refused.push({ id: task.id, message });
    }
  }
  const said = [
    done.length > 0 && `${verb} ${count(done.length, 'task')}: ${idList(done)}.`,
    ended.length > 0 && `${count(ended.length, 'task')} had ended meanwhile: ${idList(ended)}.`,
  ].filter(Boolean).join(' ');
  if (refused.length === 0) return said;
  const which = tasks.length > 1 ? `${count(refused.length, 'task')} refused: ${idList(refused.map(({ id }) => id))}. #${refused[0].id}: ` : '';
  throw new Error(`${said} ${which}${refused[0].message}`.trim());
}

/**
 * tasksOf returns the tasks of a row. That of a sweep stands for those of its queued or its running tasks that match the filters.
 * @param {Row} row
 * @param {Filters} filters
 */
async function tasksOf({ task, count: folded }, { q, tenant, pool, state = 'active' }) {
  if (folded === 1) return [{ ...task }];
  /** @type {Task[]} */
  const matching = await all(address('/v1/tasks', { id: task.array, search: q, tenant, pool, state, brief: true }), Infinity);
  return matching.filter((other) => !hasEnded(other) && isQueued(other) === isQueued(task));
}
