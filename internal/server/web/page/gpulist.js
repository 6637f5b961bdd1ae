// @ts-check
// The GPUs of a small pool, with a row for each holder.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { cordonButton, uncordonButton, uncordonSeveralButton } from './gpuactions.js';
import { keptText } from './kept.js';
import { runsOn } from './modelmemory.js';
import { meanUse, taskName, timeLeft, timeSince } from './taskwords.js';
import { badge, link, meter, tenantName } from './ui.js';
import { num, percent } from './words.js';

/** @typedef {{gpus: Api<'GPU'>[], workers: Api<'ModelGPU'>[], overview: Api<'TaskOverview'>, store: Store, reload: () => void}} Loaded */
/** @typedef {Loaded & {expanded: Set<number>, toggle: (gpu: number) => void}} Page expanded are the GPUs whose many slices are all listed. */

const maxSliceRows = 2; // More are folded, so that eight GPUs fit on a laptop's screen.
const headings = ['GPU', 'Held by', 'Utilisation', 'Memory', 'Running', 'Time left'];

/** @param {Loaded} loaded */
export function GPUList(loaded) {
  const [expanded, setExpanded] = useState(/** @type {Set<number>} */ (new Set()));
  const page = { ...loaded, expanded, toggle: (/** @type {number} */ gpu) => setExpanded(expanded.symmetricDifference(new Set([gpu]))) };
  const hosts = [...new Set(page.gpus.map((gpu) => gpu.host))];
  return h('div', { class: 'column' }, hosts.map((host, i) => {
    const gpus = page.gpus.filter((gpu) => gpu.host === host);
    const models = [...new Set(gpus.map((gpu) => gpu.model))];
    const hardware = models.map((model) => `${gpus.filter((gpu) => gpu.model === model).length} × ${model}`).join(', ');
    return h('section', { class: 'card flush' },
      h('div', { class: 'row cardhead' },
        h('h2', null, host, ' ', h('small', null, hardware, page.store.pools.length > 1 && ` in pool ${gpus[0].pool}`)),
        uncordonSeveralButton(gpus, page.store.self, page.reload), cordonButton(gpus, page.store.self, page.reload),
        i === 0 && link('/?as=map', { 'data-key': 'asmap' }, 'Map')),
      h('table', { class: 'gpulist', 'aria-label': `GPUs of ${host}` },
        h('thead', null, h('tr', null, headings.map((name) => h('th', { scope: 'col' }, name)))),
        gpus.map((gpu) => gpuRows(gpu, page, models.length > 1))));
  }));
}

/** @param {Api<'GPU'>} gpu @param {Page} page @param {boolean} withModel */
function gpuRows(gpu, page, withModel) {
  const many = gpu.holders.length > maxSliceRows;
  const listed = !many || page.expanded.has(gpu.gpu) ? gpu.holders : [];
  const state = stateText(gpu, page.store);
  const rows = [
    many && foldedCells(gpu, page),
    ...listed.map((holder) => holderCells(holder, gpu, page)),
    state && h('td', { colSpan: headings.length - 1, class: 'holder' }, state, ' ', uncordonButton(gpu, page.store.self, page.reload)),
  ].filter(Boolean);
  const spare = gpu.holders.length > 0 && gpu.milli < 990 && (gpu.mode === 'shared' || gpu.taken.length < gpu.units)
    && `${percent(1 - gpu.milli / 1000)} free`;
  const name = h('th', { scope: 'rowgroup', rowSpan: rows.length, title: `${gpu.model}, ${gpu.id}` },
    `GPU ${gpu.gpu}`, [withModel && gpu.model, spare].map((note) => note && h('small', null, note)));
  return h('tbody', null, rows.map((cells, i) => h('tr', null, i === 0 && name, cells)));
}

/**
 * stateText says what the holders do not: that a GPU is free, kept, lent or out of service.
 * @param {Api<'GPU'>} gpu
 * @param {Store} store
 */
function stateText(gpu, store) {
  const note = (/** @type {Content[]} */ ...text) => h('span', { class: 'dim' }, ' ', text);
  if (gpu.health !== 'ok') return [badge('failed', gpu.health), note(gpu.why, gpu.mend && ['. To fix it: ', h('code', null, gpu.mend)])];
  if (gpu.state === 'unusable') {
    return badge('failed', store.fleet.hosts.find((host) => host.name === gpu.host)?.up ? 'host cordoned' : 'host unreachable');
  }
  if (gpu.state === 'lent') return note(keptText(gpu));
  if (gpu.holders.length > 0) return null;
  return gpu.kept ? [badge('kept'), note(keptText(gpu).replace(/^kept /, ''))] : badge('free');
}

/** @param {Api<'GPU'>} gpu @param {Page} page */
function foldedCells(gpu, { expanded, toggle, store }) {
  const tenants = [...new Set(gpu.holders.map((holder) => holder.tenant))];
  const starts = gpu.holders.map((holder) => holder.started).filter(Boolean).sort();
  const ends = gpu.holders.map((holder) => holder.runs_until).sort(); // A missing limit sorts last.
  return [
    h('td', { class: 'holder' }, h('div', null,
      tenants.length > 2 ? h('span', { class: 'tenant' }, `${tenants.length} tenants`) : tenants.map((name) => tenantName(name, store.self)),
      h('button', { class: 'link fold', 'data-key': `slices${gpu.gpu}`, 'aria-expanded': expanded.has(gpu.gpu), onClick: () => toggle(gpu.gpu) },
        `${gpu.holders.length} slices`))),
    useCells(gpu.holders.map((holder) => holder.slice)),
    timeCells({ started: starts[0], runs_until: ends.at(-1), interruption: gpu.holders.find((holder) => holder.interruption)?.interruption }),
  ];
}

/** @param {Api<'Holding'>} holder @param {Api<'GPU'>} gpu @param {Page} page */
function holderCells(holder, gpu, page) {
  const { slice } = holder;
  // A tenant is not told which task holds a slice, so for it the workers of one GPU are not told apart.
  const mayHold = (/** @type {Api<'ModelGPU'>} */ w) => (holder.task ? w.task === holder.task : slice.mode === 'whole' || holder.tenant === 'models');
  const workers = page.workers.filter((w) => w.devices.includes(gpu.id) && mayHold(w));
  const forModels = workers.length > 0;
  const size = slice.mode !== 'whole' && h('small', { class: 'size' }, slice.profile || `${num(slice.milli / 1000)} GPU`);
  const who = forModels ? [tenantName('models', page.store.self), ' ', modelsLink(workers, gpu)]
    : [tenantName(holder.tenant, page.store.self), ' ', holder.task && taskLink(holder, page.overview)];
  return [
    h('td', { class: 'holder' }, h('div', null, who, size)),
    useCells([slice], !forModels && holder.idle_since), // Models that wait for requests waste nothing.
    timeCells(holder, forModels && h('span', { class: 'dim', title: keptText(gpu) || undefined }, gpu.reclaimable ? 'reclaimable' : 'as needed')),
  ];
}

/** @param {Api<'Holding'>} holder @param {Api<'TaskOverview'>} overview */
function taskLink({ task: id = 0, name, slice }, overview) {
  const row = overview.running.rows.find(({ task }) => task.id === id || task.array && id >= task.array && id < task.array + (task.size ?? 0));
  const text = name || (row ? taskName(row.task) : `task ${id}`);
  return link(`/tasks/${id}`, { class: 'clip', title: `#${id} ${text}`, 'data-key': `holder${slice.gpu}.${id}` }, text);
}

/** @param {Api<'ModelGPU'>[]} workers @param {Api<'GPU'>} gpu */
function modelsLink(workers, gpu) {
  const engines = workers.flatMap((worker) => worker.engines.filter((engine) => runsOn(engine, worker.devices.indexOf(gpu.id))));
  const awake = engines.filter((engine) => engine.state === 'awake');
  const names = awake.map((engine) => engine.model && engine.model + (engine.removed ? ' (removed)' : '')).filter(Boolean).join(', ')
    || `${awake.length || 'none'} awake`;
  const text = workers.length > 1 ? `${workers.length} slices hold ${names}` : names;
  return link('/models', { class: 'clip', title: text, 'data-key': `models${gpu.gpu}` }, text);
}

/** @param {Api<'Slice'>[]} slices @param {string | false} [idleSince] */
function useCells(slices, idleSince) {
  const use = slices.every((slice) => slice.use) ? meanUse(slices) : null;
  const gib = (/** @type {(slice: Api<'Slice'>) => number} */ valueOf) => slices.reduce((sum, slice) => sum + valueOf(slice), 0) / 1024;
  const used = gib((slice) => (slice.use && slice.use.memory_mib >= 0 ? slice.use.memory_mib : NaN));
  const size = gib((slice) => slice.memory_mib ?? 0);
  const unknown = () => h('span', { class: 'dim' }, '–');
  const usedText = num(Number(used.toFixed(used < 10 ? 1 : 0)));
  return [
    h('td', null, idleSince ? badge('idle', `idle for ${timeSince(idleSince)}`) : use === null ? unknown() : meter(use, percent(use))),
    h('td', null, used >= 0 ? meter(size && used / size, `${usedText}${size ? ` / ${Math.round(size)}` : ''} GiB`, 'memory') : unknown()),
  ];
}

/** @param {Partial<Api<'Holding'>>} holder @param {Content} [insteadOfLimit] */
function timeCells(holder, insteadOfLimit) {
  const { started } = holder;
  return [
    h('td', { 'data-label': 'running' }, started ? timeSince(started) : h('span', { class: 'dim' }, '–')),
    h('td', { 'data-label': 'time left' }, insteadOfLimit || timeLeft(holder, '') || h('span', { class: 'dim' }, started ? 'no limit' : '–')),
  ];
}
