// @ts-check
// The part of Markdown that answers are hard to read without: code, lists, headings, tables and emphasis. Links, images
// and HTML stay text, so a model cannot make the browser load or open anything.
import { h } from './vendor/preact.js';
import { codeBlock } from './ui.js';

const fence = /^( *)(`{3,}|~{3,})([^`]*)$/;
const listItem = /^( *)([-*+]|\d{1,9}[.)]) +(.*)/;
const heading = /^#{1,6} +(.*)/;
const tableRule = /^\|[ :|-]+$/;
const strong = /(?<!\w)\*\*(?:[^*\s]|\*[^*\s][^*]*\*)(?:[^*]|\*[^*\s][^*]*\*)*\*\*/.source; // It may hold emphasis,
const emphasis = /(?<![\w*])\*[^*\s](?:[^*]|\*\*[^*\s][^*]*\*\*)*(?<!\s)\*(?![\w*])/.source; // and the other way round.
const spans = new RegExp(`(\`[^\`]+\`|${strong}|${emphasis})`);

/** @param {string} text */
export function markdown(text) {
  const lines = text.split(/\r?\n/);
  const blocks = [];
  while (lines.length) blocks.push(nextBlock(lines));
  return blocks;
}

/** @param {string[]} lines @param {(line: string) => boolean} belongs */
function takeWhile(lines, belongs) {
  const end = lines.findIndex((line) => !belongs(line));
  return lines.splice(0, end < 0 ? lines.length : end);
}

/**
 * nextBlock removes at least one line.
 * @param {string[]} lines
 */
function nextBlock(lines) {
  if (fence.test(lines[0])) return fencedCode(lines);
  if (listItem.test(lines[0])) return h('ul', null, takeWhile(lines, (line) => listItem.test(line)).map(item));
  if (lines[0].startsWith('|') && tableRule.test(lines[1] ?? '')) return table(takeWhile(lines, (line) => line.startsWith('|')));
  const line = lines.shift() ?? '';
  const [, title] = line.match(heading) ?? [];
  if (title !== undefined) return h('h2', null, inline(title));
  if (/^-{3,}$/.test(line)) return h('hr', null);
  return line.trim() ? h('p', null, inline(line)) : null;
}

/**
 * fencedCode also accepts a block that is not closed yet, as while it streams.
 * @param {string[]} lines
 */
function fencedCode(lines) {
  const [, indent, marks, language] = lines.shift()?.match(fence) ?? [];
  const code = takeWhile(lines, (line) => !(line.trim().startsWith(marks) && /^[`~]+$/.test(line.trim())));
  lines.shift();
  return codeBlock(code.map((line) => (line.startsWith(indent) ? line.slice(indent.length) : line)).join('\n'), language.trim());
}

/** @param {string} line */
function item(line) {
  const [, indent, marker, text] = line.match(listItem) ?? [];
  return h('li', { class: indent.length > 1 ? 'nested' : undefined },
    h('span', null, marker.length > 1 ? marker : '•'), h('span', null, inline(text)));
}

/**
 * table scrolls if it is wide, also by keyboard.
 * @param {string[]} lines
 */
function table([head, , ...body]) {
  /** @type {(line: string, tag: 'th' | 'td') => Content} */
  const row = (line, tag) => h('tr', null, line.trim().replace(/^\||(?<!\\)\|$/g, '').split(/(?<!\\)\|/)
    .map((cell) => h(tag, null, inline(cell.trim().replaceAll('\\|', '|')))));
  return h('div', { class: 'scrolls', tabIndex: 0 },
    h('table', null, h('thead', null, row(head, 'th')), h('tbody', null, body.map((line) => row(line, 'td')))));
}

/** @param {string} text @returns {Content[]} */
function inline(text) {
  return text.split(spans).map((part, i) => {
    if (i % 2 === 0) return part.replaceAll('\\|', '|');
    if (part.startsWith('`')) return h('code', null, part.slice(1, -1));
    return part.startsWith('**') ? h('strong', null, inline(part.slice(2, -2))) : h('em', null, inline(part.slice(1, -1)));
  });
}
