// Dialogs: a question before an action that loses work, and a small form.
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

export function textInput(name, attributes) { return el('input', { name, autocomplete: 'off', spellcheck: 'false', ...attributes }); }

// inFormTerms replaces the API's names of fields in an error by their labels.
export function inFormTerms(message, form) {
  return message.replace(/\b(?:body|path)\.(\w+)/g, (text, name) => {
    const label = form.elements[name]?.labels?.[0];
    return label ? `${label.firstChild.textContent}:` : text;
  });
}

// ask shows a form, and passes its trimmed entries to send. If that throws, the form keeps its entries and says why.
export function ask(title, content, yes, send) {
  const fault = el('p', { role: 'alert', class: 'fault banner', tabindex: '-1' });
  const button = el('button', { value: 'yes', class: 'main' }, yes);
  const form = el('form', { class: 'column', onsubmit: submit }, el('h2', { id: 'dialogtitle' }, title), content, fault,
    el('div', { class: 'row end' }, el('button', { type: 'button', value: 'no', onclick: () => dialog.close() }, 'Close'), button));
  const dialog = el('dialog', { class: 'ask', 'aria-labelledby': 'dialogtitle', onclose: () => dialog.remove() }, form);
  document.body.append(dialog);
  dialog.showModal();

  async function submit(event) {
    event.preventDefault();
    fault.textContent = '';
    button.disabled = true; // A second +2h would add again.
    try {
      await send(Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, value.trim()])));
      dialog.close();
    } catch (error) {
      fault.textContent = inFormTerms(error.message, form);
      fault.focus();
    }
    button.disabled = false;
  }
}
