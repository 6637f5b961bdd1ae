// @ts-check
// The small visual elements that the views share, so that they look alike. Text only ever becomes text nodes.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { tenantColour } from './colours.js';

/**
 * link leads to another view without a reload (frame.js listens for it).
 * @param {string} href
 * @param {Record<string, unknown> | null} props
 * @param {Content[]} content
 */
export function link(href, props, ...content) {
  return h('a', { href, 'data-view': '', 'data-key': href, ...props }, ...content);
}

/**
 * @template Row
 * @typedef {{name: string, cell: (row: Row) => Content, class?: string}} Column
 */

/**
 * table becomes a list of cards on a narrow screen (style.css). With keyOf, focus and selections follow a row that moves.
 * @template Row
 * @param {string} caption
 * @param {(Column<Row> | false | undefined)[]} someColumns
 * @param {Row[]} rows
 * @param {Content} [empty]
 * @param {(row: Row) => string | number} [keyOf]
 */
export function table(caption, someColumns, rows, empty, keyOf) {
  const columns = someColumns.filter((column) => !!column);
  const cells = (/** @type {Row} */ row) => columns.map((column, i) => h(i === 0 ? 'th' : 'td',
    { scope: i === 0 ? 'row' : undefined, class: column.class, 'data-label': column.name }, h('div', null, column.cell(row))));
  return h('table', { class: 'list' }, h('caption', { class: 'unseen' }, caption),
    h('thead', null, h('tr', null, columns.map((column) => h('th', { scope: 'col', class: column.class }, column.name)))),
    h('tbody', null, rows.map((row) => h('tr', { key: keyOf?.(row) }, cells(row))),
      rows.length === 0 && h('tr', { class: 'empty' }, h('td', { colSpan: columns.length }, empty))));
}

/**
 * bar shows shares of a whole. They are also said in words next to it, so it is hidden from screen readers.
 * @param {{share: number, class: string, name?: string}[]} segments
 */
export function bar(segments) {
  return h('div', { class: 'bar', 'aria-hidden': 'true' }, segments.filter(({ share }) => share > 0).map((segment) =>
    h('span', { class: `seg ${segment.class}`, title: segment.name, style: { width: percentage(segment.share) } })));
}

/** @param {number} share */
export function percentage(share) { return `${(100 * Math.min(share, 1)).toFixed(2)}%`; }

/** @param {string} state @param {Content} [text] */
export function badge(state, text = state) { return h('span', { class: `badge ${state}` }, text); }

/**
 * banner shows a fault. It is there while empty too, so that screen readers announce its text.
 * @param {Content} text
 */
export function banner(text, kind = '') { return h('p', { role: 'alert', class: `fault banner ${kind}` }, text || null); }

/** @param {Content} title @param {Content[]} content */
export function card(title, ...content) { return h('section', { class: 'card' }, h('h2', null, title), ...content); }

/**
 * tiles shows headline figures, each given as [name, value, note].
 * @param {(Content[] | false | null | undefined | 0 | '')[]} figures
 */
export function tiles(figures) {
  return h('div', { class: 'tiles' }, figures.filter((figure) => !!figure).map(([name, value, note]) =>
    h('div', null, h('div', { class: 'dim' }, name), h('div', { class: 'big' }, value), h('small', null, note))));
}

/**
 * facts lists pairs of a name and a value, and leaves out those without a value.
 * @param {Content[][]} pairs
 */
export function facts(pairs, kind = '') {
  return h('dl', { class: `facts ${kind}` }, pairs.map(([name, value]) => !!value && [h('dt', null, name), h('dd', null, value)]));
}

/** @param {number} share @param {Content} text */
export function meter(share, text, kind = 'held') {
  return h('div', { class: `meter ${kind}` }, bar([{ share, class: kind }]), h('span', null, text));
}

/** @param {Record<string, Content>} entries */
export function legend(entries) {
  return h('ul', { class: 'legend' },
    Object.entries(entries).map(([kind, name]) => h('li', null, h('i', { class: `seg ${kind}` }), name)));
}

/** @param {Content} title @param {Content[]} advice */
export function emptyState(title, ...advice) {
  return h('div', { class: 'card emptystate' }, h('h2', null, title), h('p', null, ...advice));
}

/**
 * codeBlock shows text with a button that copies it.
 * @param {string} text
 * @param {string} [language]
 */
export function codeBlock(text, language) {
  return h('div', { class: 'codeblock' }, language && h('small', null, language),
    h('pre', { tabIndex: 0 }, h('code', null, text)), h(CopyButton, null));
}

// CopyButton uses a selection, because navigator.clipboard does not exist on a page that is served over plain HTTP.
function CopyButton() {
  const [text, setText] = useState('Copy');
  function copy(/** @type {{currentTarget: HTMLElement}} */ { currentTarget }) {
    getSelection()?.selectAllChildren(/** @type {Element} */ (currentTarget.previousElementSibling?.firstElementChild));
    setText(document.execCommand('copy') ? 'Copied' : 'Press Ctrl+C');
    setTimeout(setText, 2000, 'Copy');
  }
  return h('button', { type: 'button', class: 'quiet', onClick: copy }, text);
}

/**
 * tenantName gives a tenant the same colour on every page.
 * @param {string | undefined} name
 * @param {Api<'Self'>} self
 */
export function tenantName(name, self) {
  if (!name) return h('span', { class: 'tenant dim' }, 'another tenant');
  const own = name === (self.tenant || self.pays);
  return h('span', { class: `tenant ${tenantColour(name)}`, title: name }, name, own && h('small', null, ' (you)'));
}
