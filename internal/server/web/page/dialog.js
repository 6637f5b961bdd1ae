// Asks before an action that loses work.
import { el } from './dom.js';

// sure resolves to whether the user chose yes. Both buttons should say what they do, since "Cancel" could mean either.
export function sure(title, content, yes, { no = 'Leave it as it is', danger = false } = {}) {
  return new Promise((resolve) => {
    const dialog = el('dialog', { 'aria-labelledby': 'dialogtitle', onclose: () => {
      dialog.remove();
      resolve(dialog.returnValue === 'yes');
    } }, el('form', { method: 'dialog' }, el('h2', { id: 'dialogtitle' }, title), el('div', null, content),
      el('div', { class: 'row end' }, el('button', { type: 'button', value: 'no', onclick: () => dialog.close() }, no),
        el('button', { value: 'yes', class: danger ? 'danger' : 'main' }, yes))));
    document.body.append(dialog);
    dialog.showModal();
  });
}
