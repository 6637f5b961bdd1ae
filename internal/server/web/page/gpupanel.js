// @ts-check
// What there is to say of one GPU, beside the map or below it.
import { h } from './vendor/preact.js';
import { cordonButton, uncordonButton, uncordonSeveralButton } from './gpuactions.js';
import { keptText } from './kept.js';
import { call } from './net.js';
import { address } from './place.js';
import { timeLeft, timeSince } from './taskwords.js';
import { facts, link } from './ui.js';
import { usePoll } from './view.js';
import { clock, mib, percent } from './words.js';

/** @param {{store: Store, number: number | null, close: () => void}} props */
export function GPUPanel({ store: { fleet, self }, number, close }) {
  const { value: hostGPUs = [], fault, now } = usePoll(3000, async () => {
    const host = number !== null && fleet.hosts[fleet.byNumber[number]?.host]?.name;
    /** @type {Api<'PageGPU'> | undefined} */
    const page = host ? await call(address('/v1/gpus', { limit: 1000, host })) : undefined;
    return page?.items ?? [];
  }, [number]);
  function onKeyDown(/** @type {KeyboardEvent} */ event) {
    if (event.key !== 'Escape') return;
    close();
    /** @type {HTMLElement | null} */ (document.querySelector('.sheet'))?.focus();
  }
  const gpu = hostGPUs.find((other) => other.gpu === number);
  return h('aside', { class: 'panel', 'aria-label': 'GPU', tabIndex: -1, hidden: number === null, onKeyDown }, fault, gpu && [
    h('div', { class: 'row' }, h('h2', null, `GPU ${gpu.gpu}`),
      h('button', { class: 'quiet', onClick: close, 'aria-label': 'Close', 'data-key': 'closepanel' }, '✕')),
    gpuFacts(gpu),
    h('div', { class: 'row' }, cordonButton(hostGPUs, self, now, gpu), uncordonButton(gpu, self, now), uncordonSeveralButton(hostGPUs, self, now)),
    h('h3', null, 'Allocations'),
    gpu.holders.length === 0 ? h('p', { class: 'dim' }, `None: the GPU is ${gpu.state}.`) : h('ul', { class: 'holders' }, gpu.holders.map(holder)),
  ]);
}

/** @param {Api<'GPU'>} gpu */
function gpuFacts(gpu) {
  const fault = gpu.last_fault;
  return facts([
    ['Model', gpu.model], ['Host', gpu.host], ['Pool', link(address('/', { pool: gpu.pool }), null, gpu.pool)], ['Memory', mib(gpu.memory_mib)],
    ['Health', gpu.why ? `${gpu.health}: ${gpu.why}` : gpu.health], ['Mode', gpu.mode], ['Allocated', percent(gpu.milli / 1000)],
    ['UUID', h('code', null, gpu.id)], ['State', keptText(gpu)],
    ['Set by', gpu.health_by && gpu.health_by + (gpu.health_since ? `, since ${clock(gpu.health_since)}` : '')],
    ['To fix it', gpu.mend && h('code', null, gpu.mend)],
    ['Faults', fault && `${gpu.faults}, the last ${fault.code}${fault.what ? ` (${fault.what})` : ''} at ${clock(fault.at)}`],
  ]);
}

/** @param {Api<'Holding'>} holding */
function holder(holding) {
  const { task, name = '', tenant, started, slice: { use, text, memory_mib: size } } = holding;
  const busy = !use || use.compute < 0 ? 'utilisation unknown'
    : `${percent(use.compute)} busy${use.memory_mib >= 0 ? `, ${mib(use.memory_mib)} of ${mib(size)}` : ''}`;
  const left = timeLeft(holding);
  return h('li', null, task ? [link(`/tasks/${task}`, null, `#${task} ${name}`), ` of ${tenant}`] : h('strong', null, tenant || 'another tenant'),
    h('div', { class: 'dim' }, task || use ? `${text} · ${busy}` : text),
    started && h('div', { class: 'dim' }, `running for ${timeSince(started)}`, left && [', ', left]));
}
