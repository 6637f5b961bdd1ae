// @ts-check
// The form that all pages use. Its controls keep their own text, so neither a refusal nor new data loses what was typed.
import { cloneElement, createContext, h } from './vendor/preact.js';
import { useContext, useLayoutEffect, useRef, useState } from './vendor/hooks.js';
import { idempotencyKey } from './net.js';

/** @typedef {Record<string, string>} Entries The trimmed text of each control, by its name. */

/**
 * @typedef {object} Submission
 * @property {{'Idempotency-Key': string}} headers Stays the same until an entry changes or the form succeeds.
 * @property {(name: string) => boolean} edited Whether the user has changed a control since the form opened.
 * @property {<T extends object>(seen: object, values: T) => Partial<T> & {expected: Record<string, unknown>}} patch
 *   Returns the body of an update: those of the values whose controls were edited, and what the form saw of them.
 */

/** @typedef {(entries: Entries, submission: Submission) => Promise<any>} Send */

/**
 * @typedef {object} FormProps
 * @property {Send} send If it throws, the form says why, beside the field that the error names.
 * @property {(busy: boolean) => Content} buttons
 * @property {Record<string, string>} [names] Maps the API's fields to the form's controls, where they differ.
 * @property {Record<string, unknown>} [attributes] Those of the form element.
 * @property {Content} [children]
 */

/** @typedef {{control?: string, text: string}} ShownFault */

const faultContext = createContext(/** @type {ShownFault | null} */ (null));

/** @param {FormProps} props */
export function Form({ send, buttons, names = {}, attributes, children }) {
  const element = useRef(/** @type {HTMLFormElement | null} */ (null));
  const [fault, setFault] = useState(/** @type {ShownFault | null} */ (null));
  const [busy, setBusy] = useState(false);
  const [memory] = useState(() => ({ opened: /** @type {Entries} */ ({}), sent: '', key: '', busy: false, told: {} }));
  useLayoutEffect(() => { if (element.current) memory.opened = entriesOf(element.current); }, []);
  useLayoutEffect(() => { if (fault && element.current) focusFault(element.current); }, [fault]);

  async function submit(/** @type {Event & {currentTarget: HTMLFormElement}} */ event) {
    event.preventDefault();
    if (memory.busy) return;
    const form = event.currentTarget;
    const entries = entriesOf(form);
    if (memory.sent !== JSON.stringify(entries)) memory.key = idempotencyKey();
    memory.sent = JSON.stringify(entries);
    const edited = (/** @type {string} */ name) => (entries[name] ?? '') !== (memory.opened[name] ?? '');
    setBusy(memory.busy = true);
    setFault(null);
    try {
      checkRequired(form, entries);
      await send(entries, {
        headers: { 'Idempotency-Key': memory.key },
        edited,
        patch: (seen, values) => patchOf({ ...seen, ...memory.told }, values, (key) => edited(names[key] ?? key)),
      });
      memory.sent = '';
    } catch (error) {
      // The user is now told of the other change, so a second save may replace it.
      Object.assign(memory.told, /** @type {Fault} */ (error).current);
      setFault(inFormTerms(/** @type {Fault} */ (error), form, names));
    }
    setBusy(memory.busy = false);
  }

  return h('form', { class: 'column', ...attributes, ref: element, onSubmit: submit },
    h(faultContext.Provider, { value: fault }, children),
    h('div', { class: 'formfault' }, faultMessage(fault && !fault.control ? fault.text : '')), buttons(busy));
}

/**
 * @template {object} T
 * @param {Record<string, unknown>} seen
 * @param {T} values
 * @param {(key: string) => boolean} edited
 */
function patchOf(seen, values, edited) {
  const changes = Object.entries(values).filter(([key]) => edited(key));
  const expected = Object.fromEntries(changes.map(([key]) => [key, seen[key] ?? null]));
  return { .../** @type {Partial<T>} */ (Object.fromEntries(changes)), expected };
}

/**
 * @param {HTMLFormElement} form
 * @returns {Entries}
 */
export function entriesOf(form) {
  return Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value).trim()]));
}

/**
 * checkRequired is needed because the browser takes spaces for an entry.
 * @param {HTMLFormElement} form
 * @param {Entries} entries
 */
function checkRequired(form, entries) {
  const blank = Object.keys(entries).find((name) => !entries[name] && controlOf(form, name)?.required);
  if (blank) throw fieldError(blank, `${labelOf(controlOf(form, blank))}: expected some text, got only spaces.`);
}

/**
 * fieldError is for a fault that the page finds itself, in what it must convert before it can ask the server.
 * @param {string} name
 * @param {string} message
 * @returns {Fault}
 */
export function fieldError(name, message) { return Object.assign(new Error(message), { field: name }); }

/** @param {HTMLFormElement} form @param {string} name */
function controlOf(form, name) { return /** @type {HTMLInputElement | null} */ (form.elements.namedItem(name)); }

/** @param {HTMLInputElement | null} control */
function labelOf(control) { return control?.closest?.('.field')?.firstChild?.textContent; }

/**
 * @param {Fault} error
 * @param {HTMLFormElement} form
 * @param {Record<string, string>} names
 * @returns {ShownFault}
 */
function inFormTerms(error, form, names) {
  const label = (/** @type {string} */ key) => labelOf(controlOf(form, names[key] ?? key));
  const text = error.current ? conflictText(error.current, label) : error.message.replace(/^invalid request: /, '')
    .replace(/\b(?:body|path)\.(?:spec\.)?(\w+)(?:\[\d+\])?/g, (all, key) => (label(key) ? `${label(key)}:` : all));
  return {
    control: error.field && label(error.field) ? names[error.field] ?? error.field : undefined,
    text: error.retryAfter ? `${text} Try again in ${error.retryAfter} s.` : text,
  };
}

/**
 * @param {Record<string, unknown>} current
 * @param {(key: string) => string | null | undefined} label
 */
function conflictText(current, label) {
  const plain = (/** @type {unknown} */ value) => (typeof value === 'object' ? JSON.stringify(value) : String(value));
  const shown = (/** @type {unknown} */ value) => (Array.isArray(value) ? value.map(plain).join(' ') : value && plain(value));
  const changes = Object.entries(current).map(([key, value]) => `${label(key) ?? key} is now ${shown(value) || 'not set'}`);
  return `Somebody else has changed this meanwhile: ${changes.join('; ')}. Nothing was saved. Save again to replace their change.`;
}

/** @param {string} text */
function faultMessage(text) { return h('span', { role: 'alert', class: 'fault banner', tabIndex: -1 }, text); }

/** @param {HTMLFormElement} form */
function focusFault(form) {
  const target = /** @type {HTMLElement} */ (form.querySelector('[aria-invalid]') ?? form.querySelector('.formfault span'));
  target.closest('details')?.setAttribute('open', '');
  target.focus();
}

/**
 * field labels a control of a Form, and shows the errors that name it. Give the control a defaultValue, not a value.
 * @param {string} label
 * @param {import('preact').VNode<any>} control
 * @param {Content} [hint]
 */
export function field(label, control, hint) { return h(Field, { key: control.props.name, label, control, hint }); }

/** @param {{label: string, control: import('preact').VNode<any>, hint: Content}} props */
function Field({ label, control, hint }) {
  const fault = useContext(faultContext);
  const invalid = fault?.control && fault.control === control.props.name;
  const content = [
    h('span', null, label), cloneElement(control, { 'aria-invalid': invalid ? 'true' : undefined }),
    hint && h('small', null, hint), invalid && faultMessage(fault.text),
  ];
  // A component may have several controls, and a label only one.
  return typeof control.type === 'string' ? h('label', { class: 'field' }, content)
    : h('div', { class: 'field', role: 'group', 'aria-label': label }, content);
}

/** @param {string} name @param {string} text @param {boolean} defaultChecked */
export function checkbox(name, text, defaultChecked) {
  return h('label', { class: 'check' }, h('input', { name, type: 'checkbox', defaultChecked }), text);
}

/**
 * @param {string} name
 * @param {import('preact').InputHTMLAttributes} [attributes]
 */
export function textInput(name, attributes) {
  return h('input', /** @type {{}} */ ({ name, autocomplete: 'off', spellcheck: false, ...attributes }));
}

/**
 * options makes the options of a select from values, or from pairs of a value and its text.
 * @param {(string | string[])[]} choices
 * @param {string} [selected] The choice until the user makes another.
 */
export function options(choices, selected) {
  return choices.map((choice) => [choice].flat()).map(([value, text]) =>
    h('option', /** @type {{}} */ ({ key: value, value, defaultSelected: value === selected }), text ?? value));
}

/**
 * tenantField preselects a tenant only if it is the user's own or the only one, so that nobody is charged by accident.
 * @param {Api<'Tenant'>[]} tenants
 * @param {string} [own]
 */
export function tenantField(tenants, own) {
  const names = tenants.map((tenant) => tenant.name).filter((name) => name !== 'models');
  const first = own || (names.length === 1 ? names[0] : '');
  return field('Tenant', h('select', { name: 'tenant', required: true }, options([...new Set([first, ...names])], first)));
}
