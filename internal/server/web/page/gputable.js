// @ts-check
// The same as the map, as a table: for screen readers, for copying, and for those who rather read.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { held, profile, stateOf } from './fleet.js';
import { keptText } from './kept.js';
import { link, table } from './ui.js';
import { num, useWord } from './words.js';

const perPage = 100;

/** @param {{store: Store, gpus: FleetGPU[], select: (number: number) => void}} props */
export function GPUTable({ store: { fleet }, gpus, select }) {
  const [wanted, setPage] = useState(0);
  const pages = Math.max(1, Math.ceil(gpus.length / perPage));
  const page = Math.min(wanted, pages - 1);
  /** @type {(by: number, text: string) => Content} */
  const turn = (by, text) => h('button', {
    'data-key': text,
    disabled: page + by < 0 || page + by >= pages,
    onClick() {
      setPage(page + by);
      document.querySelector('.gputable')?.scrollIntoView();
    },
  }, text);
  return h('div', { class: 'gputable' }, table('GPUs', [
    { name: 'GPU', cell: ({ n }) => h('button', { class: 'link', 'data-key': `gpu${n}`, onClick: () => select(n) }, `GPU ${n}`) },
    { name: 'Host', cell: (gpu) => fleet.hosts[gpu.host].name },
    { name: 'Pool', cell: (gpu) => fleet.hosts[gpu.host].pool },
    { name: 'Model', cell: (gpu) => gpu.model.name },
    { name: 'State', cell: (gpu) => (gpu.health !== 'ok' ? gpu.health : fleet.hosts[gpu.host].up ? stateOf(fleet, gpu) : 'host unreachable') },
    { name: 'Allocated', class: 'n', cell: (gpu) => `${Math.round(held(gpu) / 10)} %` },
    { name: 'Allocations and utilisation', class: 'wide',
      cell: (gpu) => (gpu.slices.length ? gpu.slices.map((slice, i) => [i > 0 && ', ', holder(gpu, slice)]) : keptText(gpu) || '–') },
  ], gpus.slice(page * perPage, (page + 1) * perPage), 'No GPU matches the filters.', (gpu) => gpu.n),
  h('div', { class: 'row pager' }, turn(-1, 'Previous'), h('span', { role: 'status' }, `page ${num(page + 1)} of ${num(pages)}`), turn(1, 'Next')));
}

/** @param {FleetGPU} gpu @param {FleetGPU['slices'][number]} slice */
function holder(gpu, slice) {
  const use = slice.use < 0 ? useWord(slice.use) : `${slice.use} %`;
  if (!slice.task) return `${slice.tenant || 'another tenant'} ${profile(gpu, slice)}${slice.use < 0 ? '' : ` (${use})`}`;
  return [link(`/tasks/${slice.task}`, null, `${slice.tenant} #${slice.task}`), ` ${profile(gpu, slice)} (${use})`];
}
