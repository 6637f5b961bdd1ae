// @ts-check
// The Tasks tab: running, queued and ended tasks on one page. A sweep is folded until it is opened.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { call } from './net.js';
import { privateQueued } from './outlook.js';
import { address } from './place.js';
import { maySubmit } from './roles.js';
import { useSelection } from './selection.js';
import { submissionNotes } from './submit.js';
import { rerunLinks, sweepProgress } from './sweep.js';
import { sweepButtons } from './taskactions.js';
import {
  exceptions, meanUse, placeText, requestText, roughSpan, rowBadge, rowLink, slicesOf, startText, taskName, timeLeft, timeSince,
} from './taskwords.js';
import { badge, banner, emptyState, link, meter, table, tenantName } from './ui.js';
import { usePoll, useTopics } from './view.js';
import { clock, count, num, percent } from './words.js';

const firstLimit = 20;
const maxLimit = 1000;

/** @typedef {Api<'TaskRow'>} Row */
/** @typedef {'Running' | 'Queued' | 'Ended'} Section */

/** @param {ViewProps} props */
export function Tasks({ store, filters: wanted }) {
  const [more, setMore] = useState({ filters: wanted, limit: firstLimit });
  const limit = more.filters === wanted ? more.limit : firstLimit;
  const [refusal, setRefusal] = useState('');
  const poller = usePoll(3000, () => load(wanted, limit), [wanted, limit]);
  useTopics(store, ['tasks'], poller.soon);
  const { overview, filters = wanted } = poller.value ?? {};
  const unfinished = overview ? [...overview.running.rows, ...overview.queued.rows] : [];
  const picker = useSelection({ self: store.self, rows: unfinished, filters, refuse: setRefusal, reload: poller.now });
  if (!overview) return poller.fault;

  const { running, queued } = overview;
  const ended = filters.state ? overview.ended : withoutUnfinishedSweeps(overview.ended, unfinished);
  const narrowed = filters.q || filters.tenant || filters.array || !['queued', 'active', undefined].includes(filters.state);
  const others = narrowed ? 0 : privateQueued(queued, store, filters.pool);
  const sweep = filters.array && [...unfinished, ...ended.rows].find((row) => row.progress);
  const showMore = limit < maxLimit ? () => setMore({ filters: wanted, limit: Math.min(4 * limit, maxLimit) }) : undefined;
  const sections = /** @type {[Section, Api<'TaskRows'>][]} */ ([['Running', running], ['Queued', queued], ['Ended', ended]])
    .filter(([, list]) => list.tasks > 0);
  return [
    poller.fault, banner(refusal), picker.outcome,
    h('div', { class: 'column tasklists' },
      sweep && [submissionNotes(store, sweep.task.array, true), sweepCard(sweep, store.self, { refuse: setRefusal, done: poller.now })],
      sections.map(([name, list]) => section(name, list, store, picker.checkbox, showMore)),
      sections.length === 0 && noTasks(Boolean(narrowed || filters.pool), filters.state, others, store.self),
      others > 0 && h('p', { class: 'dim' }, `Other tenants have ${count(others, 'task')} queued. Positions count them too.`)),
    h('div', { class: 'selectbar' }, picker.toolbar),
  ];
}

/** @param {Filters} filters @param {number} limit */
async function load(filters, limit) {
  const { tenant, pool, state, array, q } = filters;
  /** @type {Api<'TaskOverview'>} */
  const overview = await call(address('/v1/task-overview', { tenant, pool, state, array, search: q, limit }));
  return { overview, filters };
}

/**
 * withoutUnfinishedSweeps leaves out the folded rows of sweeps that have an unfinished row, which counts their ended tasks.
 * @param {Api<'TaskRows'>} list
 * @param {Row[]} unfinished
 */
function withoutUnfinishedSweeps(list, unfinished) {
  const goesOn = (/** @type {Row} */ { count: folded, task }) => folded > 1 && unfinished.some((row) => row.task.array === task.array);
  const hidden = list.rows.filter(goesOn).reduce((n, row) => n + row.count, 0);
  return { ...list, rows: list.rows.filter((row) => !goesOn(row)), tasks: list.tasks - hidden };
}

/** @param {Row} row @param {Api<'Self'>} self @param {import('./taskactions.js').Outcome} outcome */
function sweepCard({ task, progress }, self, outcome) {
  return progress && h('section', { class: 'card' },
    h('div', { class: 'row cardhead' }, h('h2', null, `Sweep ${taskName(task)} `, h('small', null, `array ${task.array_spec}`)),
      !!progress.rerunnable && link(address('/tasks', { array: task.array, state: 'failed,expired' }), { class: 'button' }, 'Show failed'),
      maySubmit(self) && sweepButtons(task, progress, outcome)),
    sweepProgress(progress), rerunLinks(progress, '/tasks?array='));
}

/** @param {boolean} narrowed @param {string | undefined} state @param {number} others @param {Api<'Self'>} self */
function noTasks(narrowed, state, others, self) {
  if (narrowed) return emptyState('No task matches the filters', link('/tasks', null, 'Show all tasks'));
  const title = state !== 'queued' ? 'No tasks' : others ? 'You have nothing queued' : 'The queue is empty';
  return emptyState(title,
    maySubmit(self) && [link('/submit', null, 'Run a task'), ', or type ', h('code', null, 'gpupool run COMMAND'), ' in a terminal.']);
}

/**
 * @param {Section} name
 * @param {Api<'TaskRows'>} list
 * @param {Store} store
 * @param {(row: Row) => Content} checkbox
 * @param {() => void} [showMore]
 */
function section(name, list, store, checkbox, showMore) {
  /** @type {import('./ui.js').Column<Row>[]} */
  const columns = [
    { name: 'Task', cell: (row) => [h('div', { class: 'check' }, maySubmit(store.self) && checkbox(row), rowLink(row)), reruns(row)] },
    { name: name === 'Queued' ? 'Position' : 'State', cell: stateCell },
    { name: 'Tenant', cell: ({ task }) => tenantName(task.tenant, store.self) },
    { name: 'Request', cell: ({ task }) => [requestText(task), store.pools.length > 1 && h('small', null, ` in ${task.pool}`)] },
    ...ownColumns[name],
  ];
  return h('section', { class: 'card flush', key: name, 'data-key': name },
    h('div', { class: 'row cardhead' }, h('h2', null, name, ' ', h('small', null, num(list.tasks)))),
    table(`${name} tasks`, columns, list.rows, null, ({ task, count: folded }) => (folded > 1 ? `sweep${task.array}` : task.id)),
    list.more > 0 && h('p', { class: 'cardfoot dim' }, `${count(list.more, 'more row')}. `,
      showMore ? h('button', { class: 'link', 'data-key': `more${name}`, onClick: showMore }, 'Show more') : 'Search or filter to find them.'));
}

/** @param {Row} row */
function reruns({ task, count: folded, progress }) {
  return folded === 1 ? rerunLinks(task, '/tasks/') : progress && rerunLinks(progress, '/tasks?array=');
}

/** @param {Row} row */
const reason = ({ task }) => h('span', { class: 'dim twolines', title: task.reason.message }, task.reason.message);
/** @type {(cell: (row: Row) => Content) => (row: Row) => Content} */
const progressOr = (cell) => (row) => (row.count > 1 && row.progress ? sweepProgress(row.progress) : cell(row));
const aside = (/** @type {Content} */ text) => text && h('small', null, ' · ', text);

/** @type {Record<Section, import('./ui.js').Column<Row>[]>} */
const ownColumns = {
  Running: [
    { name: 'Time', cell: ({ task }) => [roughSpan(task.run_seconds ?? 0), aside(timeLeft(task))] },
    { name: 'Activity', class: 'wide', cell: progressOr(activity) },
  ],
  Queued: [
    { name: 'Start', cell: ({ task }) => [startText(task).replace(/^starts? /, ''), aside(`waited ${timeSince(task.submitted)}`)] },
    { name: 'Why it waits', class: 'wide', cell: reason },
  ],
  Ended: [
    { name: 'Ended', cell: ({ task }) => [clock(task.ended), aside(task.started && `ran ${roughSpan(task.run_seconds ?? 0)}`)] },
    { name: 'Outcome', class: 'wide', cell: progressOr(reason) },
  ],
};

/** @param {Row} row */
function stateCell(row) {
  const { task, count: folded, held = 0 } = row;
  if (task.state !== 'queued' || held === folded) return rowBadge(row);
  if (!task.position) return [badge('queued', 'waiting'), exceptions(held, 0)];
  return [h('span', { class: 'position' }, num(task.position)),
    h('small', null, folded > 1 && ' onward', task.priority !== 'normal' && ` ${task.priority} priority`), exceptions(held, 0)];
}

/** @param {Row} row */
function activity(row) {
  const { task } = row;
  if (task.state !== 'running') return reason(row);
  const use = meanUse(slicesOf(task));
  const idleSince = task.usage?.kind === 'idle' && task.tenant !== 'models' && task.usage.since;
  return h('div', { class: 'oneline' }, idleSince ? badge('idle', `idle for ${timeSince(idleSince)}`) : use !== null && meter(use, percent(use)),
    h('span', { class: 'dim clip' }, placeText(task) && `on ${placeText(task)}`));
}
