// @ts-check
// The memory ledger of each GPU that serves models: what each engine has booked, and what waking it costs.
import { h } from './vendor/preact.js';
import { bar, link, table } from './ui.js';
import { mib } from './words.js';

/**
 * modelMemory renders the gpus of GET /v1/models. If match is set, only the models that it accepts are listed. Only
 * those who see all tenants can open a worker's task.
 * @param {Api<'ModelGPU'>[]} ledgers
 * @param {Map<string, Api<'GPU'> | undefined>} gpusByID
 * @param {import('./models.js').Match} match
 * @param {boolean} linkTasks
 */
export function modelMemory(ledgers, gpusByID, match, linkTasks) {
  const listed = (/** @type {Api<'ModelEngine'>} */ engine) => !match || match(engine.model);
  const shown = ledgers.filter((ledger) => !match || ledger.engines.some(listed));
  if (shown.length === 0) return null;
  const numbers = (/** @type {Api<'ModelGPU'>} */ ledger) => ledger.devices.flatMap((id) => gpusByID.get(id)?.gpu ?? []);
  return h('div', { class: 'ledgers' },
    h('h2', null, 'GPU memory'),
    h('div', { class: 'cards' }, shown.map((ledger) => ledgerCard(ledger, numbers(ledger), listed, linkTasks))));
}

/**
 * @param {Api<'ModelGPU'>} ledger
 * @param {number[]} numbers
 * @param {(engine: Api<'ModelEngine'>) => boolean} listed
 * @param {boolean} linkTasks
 */
function ledgerCard(ledger, numbers, listed, linkTasks) {
  const title = `${numbers.length ? 'GPU ' + numbers.join(', ') : 'Worker ' + ledger.task} on ${ledger.host}`;
  const engines = [...ledger.engines].sort((a, b) => b.gpu_mib - a.gpu_mib);
  return h('article', { class: 'card' },
    h('h3', null, title),
    (ledger.device_booked_mib ?? [0]).map((_, device) => memoryBar(ledger, engines.filter((engine) => runsOn(engine, device)))),
    h('p', { class: 'dim' },
      `${booked(ledger.booked_mib, ledger.capacity_mib)} booked${ledger.devices.length > 1 ? ' on the fullest GPU' : ''}; `,
      `host memory ${booked(ledger.host_booked_mib, ledger.host_capacity_mib)}`,
      linkTasks && ['; ', link(`/tasks/${ledger.task}`, { 'data-key': `ledger-${ledger.task}` }, `task ${ledger.task}`)]),
    table(`Engines of ${title}`, columns, engines.filter(listed), 'No engines.'));
}

/** @param {Api<'ModelGPU'>} ledger @param {Api<'ModelEngine'>[]} engines */
function memoryBar(ledger, engines) {
  return bar(engines.map((engine) => ({
    share: ledger.capacity_mib > 0 ? engine.gpu_mib / ledger.capacity_mib : 0,
    class: segmentClass(engine),
    name: `${modelName(engine.model)}: ${stateText(engine)}, ${mib(engine.gpu_mib)}`,
  })));
}

/** @param {Api<'ModelEngine'>} engine @param {number} device */
export function runsOn({ device: first = 0, devices = Infinity }, device) { return device >= first && device < first + devices; }

/** @type {import('./ui.js').Column<Api<'ModelEngine'>>[]} */
const columns = [
  { name: 'Model', cell: (engine) => modelName(engine.model) + (engine.removed && engine.model ? ' (removed)' : '') },
  { name: 'State', cell: stateText },
  { name: 'GPU', class: 'n', cell: (engine) => mib(engine.gpu_mib) },
  { name: 'Host', class: 'n', cell: (engine) => mib(engine.host_mib) },
  { name: 'Next switch', class: 'wide', cell: switchCost },
];

/**
 * The server withholds the name of a model that the caller may not use.
 * @param {string} name
 */
function modelName(name) { return name || "(another tenant's)"; }

/** @param {Api<'ModelEngine'>} engine */
function stateText(engine) {
  if (engine.removed) return engine.changes === 'cold' ? 'stopping' : 'finishing its requests';
  return engine.changes ? `${engine.state} → ${engine.changes}` : engine.state + (engine.on_disk ? ' (disk)' : '');
}

/** @param {Api<'ModelEngine'>} engine */
function segmentClass(engine) {
  if (engine.changes) return 'over';
  return engine.state === 'awake' ? 'held' : 'asleep';
}

/**
 * A capacity of 0 is unknown.
 * @param {number} bookedMiB
 * @param {number} capacityMiB
 */
function booked(bookedMiB, capacityMiB) { return capacityMiB > 0 ? `${mib(bookedMiB)} of ${mib(capacityMiB)}` : mib(bookedMiB); }

/** @param {Api<'ModelEngine'>} engine */
function switchCost(engine) {
  if (!engine.switch_s) return '–';
  const time = engine.switch_s < 0.1 ? '< 0.1 s' : `${engine.switch_s.toFixed(1)} s`;
  return engine.displaces?.length ? `${time}, displaces ${engine.displaces.map(modelName).join(', ')}` : time;
}
