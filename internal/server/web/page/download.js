// @ts-check
// Saves a file, such as a table as CSV.
import { h } from './vendor/preact.js';

/**
 * cell quotes text, and puts an apostrophe before what a spreadsheet would run as a formula.
 * @param {unknown} value
 */
function cell(value) {
  if (typeof value === 'number') return String(Math.round(value * 1e4) / 1e4);
  return `"${String(value ?? '').replace(/^(?=\s*[=+\-@]|[\t\r])/, "'").replaceAll('"', '""')}"`;
}

/** @param {Blob} blob @param {string} fileName */
export function saveFile(blob, fileName) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement('a'), { href, download: fileName }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
}

/**
 * csvButton saves the given keys of rows. The keys are the API's, and are the file's first line.
 * @param {string} name
 * @param {string[]} keys
 * @param {Record<string, unknown>[]} rows
 */
export function csvButton(name, keys, rows) {
  const text = () => [keys.join(), ...rows.map((row) => keys.map((key) => cell(row[key])).join()), ''].join('\r\n');
  const onClick = () => saveFile(new Blob([text()], { type: 'text/csv' }), `gpupool-${name.replaceAll(' ', '-')}.csv`);
  return rows.length > 0
    && h('button', { class: 'link', 'data-key': `csv ${name}`, 'aria-label': `Download CSV of ${name}`, onClick }, 'Download CSV');
}
