// The GPUs tab: who has what, and when one is free for the user. A large pool, or a filtered one, is drawn as a map.
import { el, fill, link } from './dom.js';
import { totals } from './fleet.js';
import { gpuList } from './gpulist.js';
import { map } from './map.js';
import { call } from './net.js';
import { nextGPUCard, ownTasksCard, queueCard } from './outlook.js';
import { address } from './place.js';
import { poll } from './poll.js';
import { redraw } from './redraw.js';
import { maySubmit } from './roles.js';
import { emptyState, tiles } from './widgets.js';
import { num, percent } from './words.js';

const maxListed = 64;

export function gpus(root, store, at) {
  const [summary, list, mapBox, outlook] = ['summary', 'listbox', 'mapview', 'column outlook'].map((name) => el('div', { class: name }));
  const expanded = new Set(); // GPUs whose many slices are all listed
  let filters = at.filters;
  let mapView = null;
  let latest = null;
  let summarisedAt = 0;
  const wantsMap = () => ['as', 'q', 'tenant', 'pool', 'state'].some((name) => filters[name]) || store.fleet.gpus.length > maxListed;
  const poller = poll(3000, () => load(store, filters.pool, !wantsMap()), (answer) => {
    latest = answer;
    draw();
  });
  fill(root, poller.fault, el('div', { class: 'gpupage' }, summary, outlook, el('div', { class: 'devices' }, list, mapBox)));

  function draw() {
    if (!store.loaded) return;
    summarisedAt = performance.now();
    redraw(summary, summaryTiles(totals(store.fleet, filters.pool)));
    if (wantsMap() !== Boolean(mapView)) {
      mapView?.close();
      mapBox.replaceChildren();
      mapView = wantsMap() ? map(mapBox, store, { filters }) : null;
      mapView?.update(new Set(['fleet']));
    }
    redraw(at.tools, mapView && store.fleet.gpus.length <= maxListed && link('/', { class: 'button' }, 'Show as list'));
    if (!latest) return;
    const hasGPUs = store.fleet.gpus.length > 0;
    redraw(list, !mapView && latest.gpus && (hasGPUs ? gpuList({ ...latest, store, expanded, draw, reload: poller.now }) : noGPUs()));
    redraw(outlook, hasGPUs && maySubmit(store.self) && nextGPUCard(latest.next, store),
      queueCard(latest.overview.queued, store, filters.pool), ownTasksCard(latest.own));
  }

  return {
    get shown() { return mapView; }, // The benchmark measures it.
    update(topics) {
      if (topics.has('tasks')) poller.soon();
      if (!summarisedAt || topics.has('pools') || topics.has('fleet') && performance.now() - summarisedAt > 500) draw();
      mapView?.update(topics);
    },
    filter(changed) {
      filters = changed;
      draw();
      mapView?.filter(filters);
      poller.now();
    },
    close() {
      poller.close();
      mapView?.close();
    },
  };
}

async function load({ self }, pool, listed) {
  const tenant = self.tenant || self.pays;
  const [overview, own, next, page, models] = await Promise.all([
    call(address('/v1/task-overview', { state: 'active', pool, limit: listed ? maxListed : 5 })),
    tenant && call(address('/v1/task-overview', { tenant, mine: true, limit: 4 })),
    call(address('/v1/next-gpu', { pool })),
    listed && call(`/v1/gpus?limit=${maxListed}`),
    listed && call('/v1/models'),
  ]);
  return { overview, own, next, gpus: page.items, workers: models.gpus ?? [] };
}

function summaryTiles(sum) {
  const unfree = ['kept', 'reclaimable', 'unusable'].filter((state) => sum[state]).map((state) => `${num(sum[state])} ${state}`);
  const unknown = sum.hidden ? "others' use is private" : 'nothing measured';
  return tiles([
    ['Allocated', `${num(Math.round(10 * sum.heldGPUs) / 10)} of ${num(sum.gpus)}`, 'GPUs'],
    ['Free', num(sum.free), unfree.join(', ') || 'whole GPUs'],
    ['Utilisation', sum.known ? percent(sum.busyGPUs / sum.known) : '–', sum.known ? 'of what is allocated' : unknown],
    ['Idle', sum.known ? num(sum.idle) : '–', sum.known ? 'allocated, but unused' : unknown],
  ]);
}

function noGPUs() { return emptyState('No GPUs yet', 'No host has reported a GPU. ', el('code', null, 'gpupool doctor'), ' checks the setup.'); }
