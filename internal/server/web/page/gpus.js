// @ts-check
// The GPUs tab: who has what, and when one is free for the user. A large pool, or a filtered one, is drawn as a map.
import { h } from './vendor/preact.js';
import { totals } from './fleet.js';
import { GPUList } from './gpulist.js';
import { GPUMap } from './gpumap.js';
import { call } from './net.js';
import { nextGPUCard, ownTasksCard, queueCard } from './outlook.js';
import { address } from './place.js';
import { maySubmit } from './roles.js';
import { emptyState, link, tiles } from './ui.js';
import { Slot, usePoll, useTopics } from './view.js';
import { clock, num, percent } from './words.js';

const maxListed = 64;

/** @param {ViewProps} props */
export function GPUs({ store, at, filters }) {
  const { length } = store.fleet.gpus;
  const asMap = ['as', 'q', 'tenant', 'pool', 'state'].some((name) => filters[name]) || length > maxListed;
  const poller = usePoll(3000, () => load(store, filters.pool, !asMap), [filters.pool, asMap]);
  useTopics(store, ['tasks'], poller.soon);
  useTopics(store, ['fleet', 'pools'], undefined, 500);
  if (!store.loaded) return poller.fault;

  const latest = poller.value;
  return [
    poller.fault, h(Slot, { into: at.tools }, asMap && length <= maxListed && link('/', { class: 'button' }, 'Show as list')),
    h('div', { class: 'gpupage' }, h('div', { class: 'summary' }, summaryTiles(store, filters.pool)),
      h('div', { class: 'column outlook' }, latest && [
        length > 0 && maySubmit(store.self) && nextGPUCard(latest.next, store),
        queueCard(latest.overview.queued, store, filters.pool), latest.own && ownTasksCard(latest.own),
      ]),
      h('div', { class: 'devices' },
        h('div', { class: 'listbox' }, !asMap && latest?.listed && (length > 0 ? h(GPUList, { ...latest, store, reload: poller.now }) : noGPUs())),
        h('div', { class: 'mapview' }, asMap && h(GPUMap, { store, filters })))),
  ];
}

/** @param {Store} store @param {string | undefined} pool @param {boolean} listed */
async function load({ self }, pool, listed) {
  const tenant = self.tenant || self.pays;
  /** @type {[Api<'TaskOverview'>, Api<'TaskOverview'>?, Api<'NextGPU'>?, Api<'PageGPU'>?, Api<'ModelList'>?]} */
  const [overview, own, next, page, models] = await Promise.all([
    call(address('/v1/task-overview', { state: 'active', pool, limit: listed ? maxListed : 5 })),
    tenant ? call(address('/v1/task-overview', { tenant, mine: true, limit: 4 })) : undefined,
    call(address('/v1/next-gpu', { pool })),
    listed ? call(`/v1/gpus?limit=${maxListed}`) : undefined,
    listed ? call('/v1/models') : undefined,
  ]);
  return { listed, overview, own, next: /** @type {Api<'NextGPU'>} */ (next), gpus: page?.items ?? [], workers: models?.gpus ?? [] };
}

/** @param {Store} store @param {string} [pool] */
function summaryTiles({ fleet }, pool) {
  const sum = totals(fleet, pool);
  // A GPU that only waits for a booking is free for tasks that end before that.
  /** @type {string[]} */
  const bookedFrom = fleet.gpus.filter((gpu) => gpu.kept?.from && gpu.slices.length === 0 && fleet.usable(gpu)
    && (!pool || fleet.hosts[gpu.host].pool === pool)).map((gpu) => gpu.kept.from).sort();
  const notes = [
    [bookedFrom.length, `only until ${bookedFrom.length > 0 && clock(bookedFrom[0])}`], [sum.kept - bookedFrom.length, 'kept'],
    [sum.reclaimable, 'reclaimable'], [sum.unusable, 'unusable'],
  ].filter(([n]) => n).map(([n, text]) => `${num(n)} ${text}`);
  const unknown = sum.hidden ? "others' use is private" : 'nothing measured';
  return tiles([
    ['Allocated', `${num(Math.round(10 * sum.heldGPUs) / 10)} of ${num(sum.gpus)}`, 'GPUs'],
    ['Free', num(sum.free + bookedFrom.length), notes.join(', ') || 'whole GPUs'],
    ['Utilisation', sum.known ? percent(sum.busyGPUs / sum.known) : '–', sum.known ? 'of what is allocated' : unknown],
    ['Idle', sum.known ? num(sum.idle) : '–', sum.known ? 'allocated, but unused' : unknown],
  ]);
}

function noGPUs() { return emptyState('No GPUs yet', 'No host has reported a GPU. ', h('code', null, 'gpupool doctor'), ' checks the setup.'); }
