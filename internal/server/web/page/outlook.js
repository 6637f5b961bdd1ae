// @ts-check
// The cards beside the GPUs: when the user gets one, who is next, and the user's own tasks.
import { h } from './vendor/preact.js';
import { address } from './place.js';
import { requestText, rowBadge, rowLink, startText, timeLeft, timeUntil } from './taskwords.js';
import { card, link, tenantName } from './ui.js';
import { clock, count, num } from './words.js';

const queueHead = 4;

/** @param {Api<'NextGPU'>} next @param {Store} store */
export function nextGPUCard(next, store) {
  const [later, why] = nextGPUText(next);
  const answer = next.ends_by ? `Now, if it ends by ${clock(next.ends_by)}` : later;
  return h('section', { class: 'card nextgpu' }, h('h2', null, 'A GPU for you', store.pools.length > 1 && ` in pool ${next.pool}`),
    h('div', { class: 'big' }, answer), h('small', null, next.ends_by ? `Give it a time limit. Otherwise: ${later[0].toLowerCase()}${later.slice(1)}.` : why),
    !!next.kinds?.length && h('p', null, h('small', null,
      `This counts only ${next.kinds.join(' and ')}, the pool's default kind. A task can ask for another, as in 1:KIND.`)));
}

/** @param {Api<'NextGPU'>} next */
function nextGPUText({ blocked, available, guaranteed, ahead, start, start_by: startBy, may_start_sooner: sooner, none_in_service: noneInService }) {
  const turn = ahead ? `behind ${count(ahead, 'queued task')}` : 'first in the queue';
  if (noneInService) return ['None in service', 'A task would wait until a GPU returns to service.'];
  if (blocked) return ['At your limit', blocked.message];
  if (available) return ['Now', `${count(available, 'GPU')} available`];
  if (guaranteed) return ['Guaranteed', `Borrowers are preempted for you. You would be ${turn}.`];
  if (startBy) return [`By ${clock(startBy)}`, `From time limits, as the queue stands now. Sooner if a task ends early. You would be ${turn}.`];
  if (start) return [`About ${clock(start)}${sooner ? ' or sooner' : ''}`, `in ${timeUntil(start)}, ${turn}`];
  return ['No estimate', `You would be ${turn}. It is not known when enough tasks end.`];
}

/**
 * privateQueued counts the queued tasks that an overview leaves out, because they are other tenants'.
 * @param {Api<'TaskRows'>} queued
 * @param {Store} store
 * @param {string} [pool]
 */
export function privateQueued(queued, store, pool) {
  if (!store.self.tenant || queued.rows.some((row) => row.task.redacted)) return 0;
  const sum = (/** @type {{waiting: number}[]} */ items) => items.reduce((n, item) => n + item.waiting, 0);
  const all = sum(store.pools.filter((p) => !pool || p.name === pool));
  return Math.max(all - Math.max(sum(store.tenants), queued.tasks), 0);
}

/** @param {Api<'TaskRows'>} queued @param {Store} store @param {string} [pool] */
export function queueCard(queued, store, pool) {
  const others = privateQueued(queued, store, pool);
  const total = queued.tasks + others;
  return h('section', { class: 'card queuehead' },
    h('div', { class: 'row cardhead' }, h('h2', null, 'Next in the queue'),
      total > 0 && link(address('/tasks', { state: 'queued', pool }), null, `${num(total)} queued`)),
    total === 0 && h('p', { class: 'dim' }, 'The queue is empty.'),
    h('ol', { class: 'brief' }, queued.rows.slice(0, queueHead).map((row) => h('li', null,
      h('span', { class: 'position', title: 'Queue position' }, num(row.task.position)),
      h('div', null, h('div', { class: 'oneline' }, tenantName(row.task.tenant, store.self), ' ', rowLink(row)),
        h('small', null, `${requestText(row.task)}${store.pools.length > 1 ? ` in ${row.task.pool}` : ''} · ${startText(row.task)}`))))),
    others > 0 && h('p', { class: 'dim' }, `Other tenants have ${count(others, 'task')} queued.`));
}

/**
 * ownTasksCard also lists what ended in the last day, so that a failure overnight is seen in the morning.
 * @param {Api<'TaskOverview'>} own
 */
export function ownTasksCard(own) {
  const lately = own.ended.rows.filter(({ task }) => Date.now() - Date.parse(task.ended ?? '') < 86400000).slice(0, 2);
  const rows = [...own.running.rows, ...own.queued.rows, ...lately];
  return rows.length > 0 && card('Your tasks', h('ul', { class: 'brief own' }, rows.map((row) =>
    h('li', null, rowLink(row), h('span', null, rowBadge(row)), row.task.interruption && h('small', null, timeLeft(row.task))))),
  own.running.more + own.queued.more > 0 && h('p', null, link(address('/tasks', { tenant: rows[0].task.tenant }), null, 'Show all')));
}
