// @ts-check
// The form that submits a task, and what the server has said about the last submission.
import { h } from './vendor/preact.js';
import { useEffect, useState } from './vendor/hooks.js';
import { checkbox, field, fieldError, Form, options, tenantField, textInput } from './forms.js';
import { call } from './net.js';
import { go } from './place.js';
import { maySubmit } from './roles.js';
import { emptyState } from './ui.js';
import { useTopics } from './view.js';

/** @typedef {import('./forms.js').Entries} Entries */
/** @typedef {{currentTarget: HTMLFormElement}} FormEvent */

/** @param {ViewProps} props */
export function Submit({ store }) {
  useTopics(store, ['pools']);
  if (!maySubmit(store.self)) return emptyState('Your token is read-only', "To run a task, sign in with a tenant's token.");
  return store.pools.length > 0 && h(SubmitForm, { store }); // The lists of pools and tenants may arrive after the view.
}

/** @param {{store: Store}} props */
function SubmitForm({ store }) {
  const [draft] = useState(store.draft ?? {}); // It outlasts a success, since the next task is often this one with a correction.
  useEffect(() => document.querySelector('textarea')?.focus(), []);
  const attributes = {
    class: 'card submit',
    onInput(/** @type {FormEvent} */ { currentTarget }) {
      store.draft = /** @type {Entries} */ (Object.fromEntries(new FormData(currentTarget)));
    },
    onKeyDown(/** @type {FormEvent & KeyboardEvent} */ event) {
      if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) event.currentTarget.requestSubmit();
    },
  };

  /** @type {import('./forms.js').Send} */
  async function send(entries, { headers }) {
    /** @type {Api<'Task'>} */
    const task = await call('/v1/tasks', { method: 'POST', body: specOf(entries, store.self.home), headers });
    store.submitted = task;
    go(task.array ? `/tasks?array=${task.array}` : `/tasks/${task.id}`);
  }

  const buttons = () => h('div', { class: 'row' }, h('button', { class: 'main' }, 'Run'), h('small', null, 'or Ctrl+Enter'));
  return h(Form, { send, buttons, attributes }, mainFields(store, draft), moreFields(draft));
}

/** @param {Store} store @param {Entries} draft */
function mainFields({ self, pools, tenants }, draft) {
  const poolChoices = [['', 'the default pool'], ...pools.map((pool) => pool.name)];
  return [
    field('Command', h('textarea', { name: 'command', rows: 3, required: true, spellcheck: false, defaultValue: draft.command }),
      "It is run by sh, without your shell's environment. Give the path of a virtualenv's Python."),
    field('Directory', textInput('dir', { defaultValue: draft.dir ?? (self.home ? '~' : ''), placeholder: 'a new, empty directory' }),
      self.home ? `On the server, where ~ is ${self.home}.` : 'An absolute path on the server. This sign-in has no home directory there.'),
    h('div', { class: 'fields' },
      field('GPUs', textInput('gpus', { defaultValue: draft.gpus ?? '1', required: true }), '2, 1/7, 20GiB or 2:H100-80GB'),
      field('Time limit', textInput('max_runtime', { defaultValue: draft.max_runtime }),
        'Such as 4h, 90 (minutes) or 1-00:00:00. It may then start sooner.'),
      field('Name', textInput('name', { maxLength: 256, defaultValue: draft.name }), 'Optional'),
      !self.tenant && tenantField(tenants, draft.tenant || self.pays),
      pools.length > 1 && field('Pool', h('select', { name: 'pool' }, options(poolChoices, draft.pool)))),
  ];
}

const defaultChoices = { class: 'training', priority: 'normal' };
const mainNames = ['command', 'dir', 'gpus', 'max_runtime', 'name', 'tenant', 'pool'];

/**
 * moreFields names the flags that the server's advice speaks of.
 * @param {Entries} draft
 */
function moreFields(draft) {
  /** @type {typeof textInput} */
  const input = (name, attributes) => textInput(name, { defaultValue: draft[name], ...attributes });
  /** @type {(name: string, choices: (string | string[])[]) => import('preact').VNode<any>} */
  const select = (name, choices) => h('select', { name }, options(choices, draft[name]));
  const open = Object.entries(draft).some(([name, value]) => value && !mainNames.includes(name) && value !== Reflect.get(defaultChoices, name));
  return h('details', { open }, h('summary', null, 'More options'), h('div', { class: 'fields' },
    field('Class', select('class', ['training', 'interactive', 'inference']), 'A notebook is interactive.'),
    field('Priority', select('priority', ['normal', 'high', 'low'])),
    field('When idle', select('on_idle', [['', "the pool's default"], 'keep', 'park', 'yield', 'stop']), '--on-idle'),
    field('Preemption', select('preemption', [['', "the pool's default"], ['requeue', 'allow (--requeue)'], ['never', 'forbid (--no-preempt)']]),
      'A task that allows it can borrow idle GPUs, and is queued again when they are needed.'),
    field('Sweep', input('array'), 'Array indices, such as 0-99%10'),
    field('Members', input('members', { type: 'number', min: 1, max: 16384 }), 'Gang size'),
    field('Estimate', input('estimate'), 'Expected run time, such as 2h'),
    field('Shortest time limit', input('min_runtime'), 'What it accepts in order to start sooner (--time-min)'),
    field('Cores', input('cpus', { type: 'number', min: 0, step: 'any' }), 'For each member'),
    field('Host memory', input('memory'), 'For each member, such as 16GiB'),
    field('Container image', input('image')),
    checkbox('on_resize', 'It may be restarted to be resized (--on-resize restart)', Boolean(draft.on_resize)),
    checkbox('hold', 'Hold it until it is released', Boolean(draft.hold))));
}

/**
 * @param {Entries} entries
 * @param {string} [home]
 * @returns {Api<'TaskSpec'>}
 */
function specOf(entries, home) {
  const entered = Object.fromEntries(Object.entries(entries).filter(([, value]) => value));
  const { command, dir, members, cpus, hold, preemption, on_resize: restarts, ...texts } = entered;
  return {
    ...texts,
    command: ['sh', '-c', command.replaceAll('\r\n', '\n')],
    dir: texts.image && dir === '~' ? undefined : absoluteDirectory(dir, home), // An image has a directory of its own.
    members: members ? Number(members) : undefined,
    cpus: cpus ? Number(cpus) : undefined,
    hold: Boolean(hold),
    requeue: preemption === 'requeue' || undefined,
    no_preempt: preemption === 'never' || undefined,
    on_resize: restarts ? 'restart' : undefined,
  };
}

/**
 * absoluteDirectory resolves a path as a shell in the home directory would.
 * @param {string | undefined} dir
 * @param {string} [home]
 */
function absoluteDirectory(dir, home) {
  if (!dir || dir.startsWith('/')) return dir;
  if (!home || /^~[^/]/.test(dir)) throw fieldError('dir', `The directory ${dir} cannot be resolved here. Give an absolute path, or none.`);
  return dir.startsWith('~') ? home + dir.slice(1) : `${home}/${dir}`;
}

/**
 * submissionNotes has the warnings that gpupool run prints, on the page to which the form has led.
 * @param {Store} store
 * @param {number | undefined} id
 * @param {boolean} isSweep A task's own page has the present state of its loan.
 */
export function submissionNotes({ submitted }, id, isSweep) {
  if (!submitted || submitted.id !== id) return null;
  const idle = submitted.max_idle && `it can be parked or stopped once its GPUs have been idle for ${submitted.max_idle}`;
  return [submitted.notice, isSweep && submitted.borrowed, idle].filter(Boolean)
    .map((text) => h('p', { class: 'note', role: 'status' }, `At submission: ${text}.`));
}
