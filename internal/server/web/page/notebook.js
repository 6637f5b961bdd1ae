// @ts-check
// Says how to reach a notebook, another web server or a terminal that runs in a task.
import { h } from './vendor/preact.js';
import { open } from './net.js';
import { commandLine } from './taskwords.js';
import { plainLine, terminalLines } from './terminal.js';
import { codeBlock } from './ui.js';

const printedAddress = /(https?):\/\/(?:localhost|127\.0\.0\.1|0\.0\.0\.0):(\d{2,5})\b(\/[\w./?=&%-]*)?/g;

/**
 * serverAddress returns the last local address in a log, and prefers one with a token. It is rebuilt from its parts, so
 * that a log cannot make the page link to another host.
 * @param {string} log
 */
export function serverAddress(log) {
  const found = [...log.matchAll(printedAddress)].filter((match) => Number(match[2]) < 65536);
  const [, scheme, port, path = '/'] = found.findLast((match) => match[3]?.includes('token=')) ?? found.at(-1) ?? [];
  return port ? { port, url: `${scheme}://localhost:${port}${path}` } : undefined;
}

/** @param {Api<'Task'>} task */
function runsJupyter(task) { return /\bjupyter[ -](lab|notebook|server)\b/.test(commandLine(task.command)); }

/** @param {Api<'Task'>} task */
export function isNotebook(task) { return task.class === 'interactive' || runsJupyter(task); }

/**
 * addressAtStart reads only the beginning of a log. After a day, a notebook's address is no longer among the last lines.
 * @param {number} id
 */
export async function addressAtStart(id) {
  const { body } = await open(`/v1/tasks/${id}/logs`);
  if (!body) return undefined;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let head = '';
  for (let chunk = await reader.read(); !chunk.done && head.length < 65536; chunk = await reader.read()) head += chunk.value;
  await reader.cancel();
  return serverAddress(terminalLines(head.slice(0, 65536)).map(plainLine).join('\n'));
}

/** @param {Api<'Task'>} task @param {ReturnType<typeof serverAddress>} server @param {Api<'Self'>} self */
export function notebookCard(task, server, self) {
  if (!['running', 'parked'].includes(task.state) || task.tenant === 'models') return null;
  /** @type {(title: string, ...content: Content[]) => Content} */
  const section = (title, ...content) => h('section', { class: 'card reach' }, h('h2', null, title), content);
  const runsOnServer = self.home && !self.shared_home && !task.image; // A pod or a container has a network of its own.
  if (server) {
    const { port, url } = server;
    return section(isNotebook(task) ? 'Open this notebook' : 'Open the address that this task printed',
      h('p', null, 'On your own computer, forward its port:'), codeBlock(`gpupool forward ${task.id} ${port}`),
      h('p', null, 'Then open ', h('a', { href: url, target: '_blank', rel: 'noopener noreferrer' }, url)),
      runsOnServer && h('small', null, 'On the GPU server itself, the link works at once. Without gpupool on your computer, use ',
        h('code', null, `ssh -NL ${port}:localhost:${port} ${task.members?.[0].host ?? 'SERVER'}`), '.'));
  }
  if (task.terminal) return section('Attach to its terminal', codeBlock(`gpupool attach ${task.id}`));
  return runsJupyter(task) && section('Open this notebook', h('p', null, 'It has printed no address yet. If you know its port, forward that:'),
    codeBlock(`gpupool forward ${task.id} PORT`));
}
