// @ts-check
// The end of a log. It is polled, because a stream would take one of the six connections that a browser has for a server.
import { h } from './vendor/preact.js';
import { useLayoutEffect, useMemo, useRef, useState } from './vendor/hooks.js';
import { saveFile } from './download.js';
import { open } from './net.js';
import { plainLine, terminalLines } from './terminal.js';
import { usePoll } from './view.js';
import { count, num } from './words.js';

const lastLines = 1000;
export const lastBytes = 1 << 20; // A progress bar can put megabytes into one line.
const maxRuns = 200; // A line with more changes of colour is shown plain.
const typingPause = 250; // ms

/** @typedef {{text: string, style: string}[]} Line */
/** @typedef {{url: string, search: string, text: string, lacks?: string | null, absent?: boolean}} Output */

/**
 * @typedef {object} LogProps
 * @property {(query: {tail?: number, search?: string}) => string} path An empty query means the whole log.
 * @property {string} fileName
 * @property {boolean} [growing] Whether to keep asking. The default is true.
 * @property {unknown} [version] When it changes, the log is read again.
 * @property {Content} [controls]
 * @property {Content} [children] They stand above the output.
 * @property {(text: string) => void} [onText] Gets each new end of the log.
 */

/** @param {LogProps} props */
export function Log({ path, fileName, growing = true, version, controls, children, onText }) {
  const [search, setSearch] = useState('');
  const [paused, setPaused] = useState(false);
  const [refusal, setRefusal] = useState('');
  const screen = useRef(/** @type {HTMLDivElement | null} */ (null));
  const typing = useRef(0);
  const url = path({ tail: lastLines, search });
  // A search reads the whole log, so it is repeated less often.
  const poller = usePoll(growing ? (search ? 10000 : 2000) : 3600000, () => read(url, search), [url, growing, version]);

  // New output would move the lines that the user is reading or selecting.
  const shown = useRef(/** @type {Output | undefined} */ (undefined));
  if (poller.value?.url !== shown.current?.url || !(paused || isSelecting(screen.current))) shown.current = poller.value;
  const output = shown.current;
  const lines = useMemo(() => (output ? linesOf(output) : []), [output?.text, output?.url]);
  const drawn = useMemo(() => lines.map(lineElement), [lines]);
  useLayoutEffect(() => {
    jumpToEnd();
    if (output && !output.search) onText?.(lines.map(plainLine).join('\n'));
  }, [lines]);

  function jumpToEnd() {
    screen.current?.scrollTo({ top: screen.current.scrollHeight });
    setPaused(false);
  }

  function onInput(/** @type {{currentTarget: HTMLInputElement}} */ { currentTarget }) {
    clearTimeout(typing.current);
    typing.current = setTimeout(() => setSearch(currentTarget.value.trim()), typingPause);
  }

  const onScroll = (/** @type {{currentTarget: HTMLElement}} */ { currentTarget: box }) =>
    setPaused(box.scrollHeight - box.scrollTop - box.clientHeight >= 30);
  const save = () => download(path({}), fileName).then(() => setRefusal(''), (error) => setRefusal(error.message));
  return h('section', { class: 'card log' },
    h('div', { class: 'row cardhead' }, h('h2', null, 'Log ', h('small', null, refusal || output && coverage(output, lines.length))), controls,
      h('input', { type: 'search', placeholder: 'Search the log', 'aria-label': 'Filter the log', maxLength: 256, onInput }),
      h('button', { onClick: save }, 'Download')),
    children, poller.fault,
    h('div', { class: 'terminal', tabIndex: 0, role: 'region', 'aria-label': 'Output', ref: screen, onScroll },
      output && (lines.length ? drawn : h('div', { class: 'ansi0' }, output.search ? 'No line matches.' : 'No output.'))),
    h('button', { class: 'resume', hidden: !paused, onClick: () => { jumpToEnd(); screen.current?.focus(); } }, 'Paused. Jump to the end'));
}

/**
 * @param {string} url
 * @param {string} search
 * @returns {Promise<Output>}
 */
async function read(url, search) {
  try {
    const response = await open(url);
    return { url, search, text: await response.text(), lacks: response.headers.get('Gpupool-Incomplete') };
  } catch (error) {
    const { status, message } = /** @type {Fault} */ (error);
    if (status === 404 || status === 403) return { url, search, text: message, absent: true }; // It says why there is no log.
    throw error;
  }
}

/**
 * linesOf interprets each match by itself, since its cursor movements are meant for lines that are not here.
 * @param {Output} output
 * @returns {Line[]}
 */
function linesOf({ text, search }) { return search ? text.split('\n').flatMap(terminalLines) : terminalLines(text); }

/**
 * coverage says what is not shown, and what was not searched.
 * @param {Output} output
 * @param {number} shown
 */
function coverage({ text, search, lacks, absent }, shown) {
  const cut = text.split('\n').length > lastLines || new Blob([text]).size >= lastBytes;
  if (!search || absent) return cut ? `last ${num(shown || lastLines)} lines` : lacks; // Blank lines at the end are not shown.
  return [`${cut ? 'the last ' : ''}${count(shown, 'matching line')} of all that is retained`, lacks].filter(Boolean).join('; ');
}

/** @param {HTMLElement | null} box */
function isSelecting(box) {
  const selection = getSelection();
  return selection && !selection.isCollapsed && box?.contains(selection.anchorNode);
}

/** @param {Line} runs */
function lineElement(runs) {
  return h('div', null, runs.length > maxRuns ? plainLine(runs)
    : runs.map((run) => (run.style ? h('span', { class: run.style }, run.text) : run.text)));
}

/** @param {string} path @param {string} fileName */
async function download(path, fileName) { saveFile(await (await open(path)).blob(), fileName); }
