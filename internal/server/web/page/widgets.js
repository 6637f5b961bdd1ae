// The small visual elements that the views share, so that they look alike.
import { bar, el } from './dom.js';
import { tenantColour } from './colours.js';

export { palette } from './colours.js';

export function badge(state, text = state) { return el('span', { class: `badge ${state}` }, text); }

export function card(title, ...content) { return el('section', { class: 'card' }, el('h2', null, title), content); }

// tiles shows headline figures, each given as [name, value, note].
export function tiles(figures) {
  return el('div', { class: 'tiles' }, figures.filter(Boolean).map(([name, value, note]) =>
    el('div', null, el('div', { class: 'dim' }, name), el('div', { class: 'big' }, value), el('small', null, note))));
}

// facts lists pairs of a name and a value, and leaves out those without a value.
export function facts(pairs) {
  return el('dl', { class: 'facts' }, pairs.filter(([, value]) => value).map(([name, value]) => [el('dt', null, name), el('dd', null, value)]));
}

export function meter(share, text, kind = 'held') {
  return el('div', { class: `meter ${kind}` }, bar([{ share, class: kind }]), el('span', null, text));
}

export function legend(entries) {
  return el('ul', { class: 'legend' }, Object.entries(entries).map(([kind, name]) => el('li', null, el('i', { class: `seg ${kind}` }), name)));
}

export function emptyState(title, ...advice) { return el('div', { class: 'card emptystate' }, el('h2', null, title), el('p', null, advice)); }

export function field(name, input, hint) {
  return el('label', { class: 'field' }, el('span', null, name), input, hint && el('small', null, hint));
}

// options makes the options of a select from values, or from pairs of a value and its text.
export function options(choices, selected) {
  return choices.map((choice) => [choice].flat()).map(([value, text]) => el('option', { value, selected: value === selected }, text ?? value));
}

// codeBlock shows text with a button that copies it.
export function codeBlock(text, language) {
  return el('div', { class: 'codeblock' }, language && el('small', null, language), el('pre', { tabindex: 0 }, el('code', null, text)),
    el('button', { type: 'button', class: 'quiet', onclick: copyBlock }, 'Copy'));
}

// copyBlock uses a selection, because navigator.clipboard does not exist on a page that is served over plain HTTP.
function copyBlock({ currentTarget: button }) {
  getSelection().selectAllChildren(button.parentElement.querySelector('code'));
  button.textContent = document.execCommand('copy') ? 'Copied' : 'Press Ctrl+C';
  setTimeout(() => { button.textContent = 'Copy'; }, 2000);
}

// tenantName gives a tenant the same colour on every page.
export function tenantName(name, self) {
  if (!name) return el('span', { class: 'tenant dim' }, 'another tenant');
  const own = name === (self.tenant || self.pays);
  return el('span', { class: `tenant ${tenantColour(name)}`, title: name }, name, own && el('small', null, ' (you)'));
}
