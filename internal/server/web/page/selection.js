// Selects several unfinished tasks or sweeps in the Tasks tab, and acts on all of them.
import { sure } from './dialog.js';
import { el } from './dom.js';
import { all, call } from './net.js';
import { mayRun } from './roles.js';
import { changeTask, stopping } from './taskactions.js';
import { askPriority, askTimeLimit } from './taskchange.js';
import { hasEnded, taskName } from './taskwords.js';
import { count } from './words.js';

const isQueued = (task) => task.state === 'queued';
const keyOf = ({ task, count: folded }) => (folded > 1 ? `sweep${task.array}${isQueued(task) ? 'queued' : 'running'}` : `task${task.id}`);

// selection calls draw when it changes, and reload after an action. It writes the server's objections into refusal.
export function selection({ self, refusal, draw, reload }) {
  const chosen = new Map(); // rows by their key

  function toggle(row) {
    if (!chosen.delete(keyOf(row))) chosen.set(keyOf(row), row);
    draw();
  }

  // apply keeps what was refused selected. A form's second try leaves out the tasks in done, so +2h is not added twice.
  async function apply(applies, send, done = new Set()) {
    const tasks = (await Promise.all([...chosen.values()].map(tasksOf))).flat().filter((task) => applies(task) && !done.has(task.id));
    const faults = [];
    for (const task of tasks.sort((a, b) => isQueued(b) - isQueued(a) || b.id - a.id)) { // None must start on GPUs that a stop frees.
      await send(task.id).then(() => done.add(task.id), (error) => faults.push(error.message));
    }
    if (faults.length === 0) chosen.clear();
    reload();
    if (faults.length > 0) throw new Error(faults[0] + (tasks.length > 1 ? ` (${faults.length} of ${count(tasks.length, 'task')} refused)` : ''));
  }

  function post(applies, path, method = 'POST') {
    refusal.textContent = '';
    apply(applies, (id) => call(`/v1/tasks/${id}${path}`, { method })).catch((error) => { refusal.textContent = error.message; });
  }

  function change(form, subject, applies) {
    const done = new Set();
    form(subject, undefined, (body) => apply(applies, (id) => changeTask(id, body), done));
  }

  function toolbar() {
    const rows = [...chosen.values()];
    const subject = count(rows.reduce((n, row) => n + row.count, 0), 'task');
    const some = (test) => rows.some(({ task }) => test(task));
    const button = (name, text, onclick) => el('button', { 'data-key': `all-${name}`, class: name === 'cancel' && 'danger', onclick }, text);
    const [mayHold, isHeld, any] = [(task) => isQueued(task) && !task.held, (task) => task.held, () => true];
    const stop = async () => {
      if (await sure(`Stop ${subject}?`, `They are cancelled for good. ${stopping}`, 'Stop them', { danger: true })) post(any, '', 'DELETE');
    };
    return rows.length > 0 && el('div', { class: 'card row selected', role: 'group', 'aria-label': 'Selected tasks' }, el('strong', null, `${subject} selected`),
      some(mayHold) && button('hold', 'Hold', () => post(mayHold, '/hold')),
      some(isHeld) && button('release', 'Release', () => post(isHeld, '/release')),
      button('limit', 'Time limit', () => change(askTimeLimit, subject, any)),
      some(isQueued) && mayRun(self) && button('priority', 'Priority', () => change(askPriority, subject, isQueued)),
      button('cancel', 'Stop', stop),
      button('none', 'Select none', () => {
        chosen.clear();
        draw();
      }));
  }

  return {
    toolbar,
    checkbox: (row) => !row.task.redacted && !hasEnded(row.task) && el('input', {
      type: 'checkbox', 'data-key': `select-${keyOf(row)}`, 'aria-label': `Select ${taskName(row.task)}, #${row.task.id}`, onclick: () => toggle(row),
    }),
    // keep drops what is no longer listed, so that no action reaches a task that the user does not see.
    keep(rows) {
      const listed = new Map(rows.map((row) => [keyOf(row), row]));
      for (const key of chosen.keys()) if (listed.has(key)) chosen.set(key, listed.get(key)); else chosen.delete(key);
    },
    // mark is needed because redraw matches attributes, and a click sets a property.
    mark(parent) {
      for (const box of parent.querySelectorAll('input[data-key^=select-]')) box.checked = chosen.has(box.dataset.key.replace('select-', ''));
    },
  };
}

// tasksOf returns the tasks of a row. That of a sweep stands for its queued or for its running tasks.
async function tasksOf({ task, count: folded }) {
  if (folded === 1) return [task];
  return (await all(`/v1/tasks?id=${task.array}&state=active&brief=true`)).filter((other) => isQueued(other) === isQueued(task));
}
