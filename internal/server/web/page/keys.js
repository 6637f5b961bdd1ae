// @ts-check
// Keys. Single letters can be turned off, for those who speak to their computer or whose
// keyboard shortcuts are taken; none of them works while one types.
import { h } from './vendor/preact.js';
import { showDialog } from './dialogs.js';
import { go, here, linkTo, views } from './place.js';
import { remember, remembered } from './session.js';

const rows = [
  ['/', 'search'], ['?', 'this help'], ['d', 'next theme: auto, dark, light'], ['t', 'map or table of GPUs'],
  ...views.map((v) => [`g ${v.key}`, 'go to ' + v.name]),
  ['arrows', 'move over the map, once it has the focus'], ['Enter', 'show the GPU under the cursor'], ['Esc', 'close, or leave a field'],
];

export function showHelp() {
  const onChange = (/** @type {{currentTarget: HTMLInputElement}} */ event) => remember('keys', event.currentTarget.checked ? 'on' : 'off');
  showDialog(() => [
    h('h2', { id: 'dialogtitle' }, 'Keys'),
    h('dl', { class: 'keys' }, rows.map(([key, what]) => [h('dt', null, key.split(' ').map((x) => [h('kbd', null, x), ' '])), h('dd', null, what)])),
    h('label', { class: 'check' }, h('input', { type: 'checkbox', defaultChecked: enabled(), onChange }), ' enable single-key shortcuts'),
    h('form', { method: 'dialog', class: 'row end' }, h('button', { class: 'main' }, 'Close')),
  ]);
}

/** @param {string} selector */
function click(selector) { /** @type {HTMLElement | null} */ (document.querySelector(selector))?.click(); }

function enabled() { return remembered('keys', 'on') !== 'off'; }

// keys listens until the function that it returns is called.
export function keys() {
  let led = -Infinity; // when g was pressed
  const onKey = (/** @type {KeyboardEvent} */ e) => {
    const typing = e.target instanceof HTMLElement && e.target.closest('input, textarea, select, [contenteditable]') && e.target;
    if (e.key === 'Escape' && typing) { typing.blur(); return; }
    if (typing || e.ctrlKey || e.metaKey || e.altKey || document.querySelector('dialog[open]') || !enabled()) return;
    const leading = performance.now() - led < 1500;
    led = -Infinity;
    if (leading) {
      const v = views.find((x) => x.key === e.key);
      if (v) { e.preventDefault(); go(linkTo(v, here().filters)); }
      return;
    }
    const act = { g: () => { led = performance.now(); }, '/': () => document.getElementById('search')?.focus(), '?': showHelp,
      d: () => click('.theme'), t: () => click('.astable') }[e.key];
    if (act) { e.preventDefault(); act(); }
  };
  document.addEventListener('keydown', onKey);
  return () => document.removeEventListener('keydown', onKey);
}
