// @ts-check
// Dialogs: a question before an action that loses work, and a small form.
import { h, render } from './vendor/preact.js';
import { Form } from './forms.js';

/**
 * showDialog opens a modal dialog, and resolves to its return value once it is closed.
 * @param {(close: () => void) => Content} draw It must draw a heading with the ID dialogtitle.
 * @param {string} [kind]
 * @returns {Promise<string>}
 */
export function showDialog(draw, kind = '') {
  const dialog = document.body.appendChild(document.createElement('dialog'));
  dialog.className = kind;
  dialog.setAttribute('aria-labelledby', 'dialogtitle');
  render(draw(() => dialog.close()), dialog);
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener('close', () => {
    render(null, dialog);
    dialog.remove();
    resolve(dialog.returnValue);
  }));
}

/**
 * sure resolves to whether the user chose yes. Both buttons should say what they do, since "Cancel" could mean either.
 * @param {string} title
 * @param {Content} content
 * @param {string} yes
 */
export async function sure(title, content, yes, { no = 'Leave it as it is', danger = false } = {}) {
  return await showDialog((close) => h('form', { method: 'dialog' }, h('h2', { id: 'dialogtitle' }, title), h('div', null, content),
    h('div', { class: 'row end' }, h('button', { type: 'button', value: 'no', onClick: close }, no),
      h('button', { value: 'yes', class: danger ? 'danger' : 'main' }, yes)))) === 'yes';
}

/**
 * ask shows a Form, and closes it once send has succeeded.
 * @param {string} title
 * @param {Content} content
 * @param {string} yes
 * @param {import('./forms.js').Send} send
 * @param {Record<string, string>} [names]
 */
export function ask(title, content, yes, send, names) {
  showDialog((close) => h(Form, {
    names,
    async send(entries, submission) {
      await send(entries, submission);
      close();
    },
    buttons: (busy) => h('div', { class: 'row end' }, h('button', { type: 'button', value: 'no', onClick: close }, 'Close'),
      h('button', { value: 'yes', class: 'main', disabled: busy }, yes)),
  }, h('h2', { id: 'dialogtitle' }, title), content), 'ask');
}
