// @ts-check
// The map of all GPUs with what stands around it: its tools, its legend, the table that can replace it, and one GPU's panel.
import { h } from './vendor/preact.js';
import { useLayoutEffect, useMemo, useRef, useState } from './vendor/hooks.js';
import { matcher } from './filters.js';
import { stateOf } from './fleet.js';
import { options } from './forms.js';
import { GPUPanel } from './gpupanel.js';
import { GPUTable } from './gputable.js';
import { MapCanvas } from './map.js';
import { legend, palette, sample } from './mapdraw.js';
import { sizes } from './maplayout.js';
import { setFilters } from './place.js';
import { useTopics, useUpdate } from './view.js';
import { count, num } from './words.js';

/** @param {{store: Store, filters: Filters}} props */
export function GPUMap({ store, filters }) {
  const { fleet } = store;
  const [selected, select] = useState(/** @type {number | null} */ (null));
  const asTable = filters.as === 'table';
  const passed = useMemo(() => passing(store, filters), [filters, fleet.version]);
  const onChange = (/** @type {{currentTarget: HTMLSelectElement}} */ event) => setFilters({ size: event.currentTarget.value });
  const total = count(fleet.gpus.length, 'GPU');
  return [
    h('div', { class: 'tools' },
      h('span', { class: 'dim', role: 'status' },
        passed ? `${num(passed.size)} of ${total} match the filters` : `${total} on ${count(fleet.hosts.filter(({ name }) => name).length, 'host')}`),
      h('select', { 'aria-label': 'Size of GPUs', 'data-key': 'size', value: filters.size ?? '', onChange },
        options([['', 'automatic size'], ...Object.entries(sizes).map(([key, { name }]) => [key, name])])),
      h('button', { class: 'astable', 'data-key': 'astable', onClick: () => setFilters({ as: asTable ? 'map' : 'table' }) },
        asTable ? 'Show as map' : 'Show as table')),
    !asTable && h(Legend, null),
    h('p', { class: 'unseen', id: 'maphelp' }, 'Arrow keys move from GPU to GPU, Enter shows one, t shows all of them as a table.'),
    h('div', { class: 'split' },
      h('div', { class: 'mapbox' }, asTable ? h(GPUTable, { store, gpus: passed ? [...passed] : fleet.gpus, select })
        : h(Sheet, { store, passed, size: filters.size, selected, select })),
      h(GPUPanel, { store, number: selected, close: () => select(null) })),
  ];
}

/**
 * passing returns the GPUs that match the filters, or null if there are no filters.
 * @param {Store} store
 * @param {Filters} filters
 * @returns {Set<FleetGPU> | null}
 */
function passing({ fleet }, { q, tenant, pool, state }) {
  const match = matcher(q);
  if (!match && !tenant && !pool && !state) return null;
  return new Set(fleet.gpus.filter((/** @type {FleetGPU} */ gpu) => {
    const host = fleet.hosts[gpu.host];
    const holders = () => gpu.slices.map((slice) => `${slice.tenant} #${slice.task}`).join(' ');
    return (!pool || host.pool === pool) && (!tenant || gpu.slices.some((slice) => slice.tenant === tenant))
      && (!state || stateOf(fleet, gpu) === state) && (!match || match(`gpu ${gpu.n} ${host.name} ${host.pool} ${gpu.model.name} ${holders()}`));
  }));
}

/**
 * useThemeChange calls a listener when the colours have changed, which a canvas does not follow by itself.
 * @param {() => void} listener
 */
function useThemeChange(listener) {
  useLayoutEffect(() => {
    const ended = new AbortController();
    addEventListener('gpupool:theme', listener, { signal: ended.signal });
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', listener, { signal: ended.signal });
    return () => ended.abort();
  }, []);
}

function Legend() {
  const [colours, setColours] = useState(() => palette(document.documentElement));
  useThemeChange(() => setColours(palette(document.documentElement)));
  return useMemo(() => h('ul', { class: 'legend', 'aria-label': 'Legend' }, legend.map((entry) => {
    const ref = (/** @type {HTMLElement | null} */ swatch) => swatch?.replaceChildren(sample(colours, /** @type {any} */ (entry)));
    return h('li', null, h('span', { class: 'swatch', ref }), ` ${entry[0]}`);
  })), [colours]);
}

/**
 * Sheet gives its element to a MapCanvas, which paints it and handles the pointer and the keys.
 * @param {{store: Store, passed: Set<FleetGPU> | null, size?: string, selected: number | null, select: (n: number | null) => void}} props
 */
function Sheet({ store, passed, size, selected, select }) {
  const element = useRef(/** @type {HTMLDivElement | null} */ (null));
  const update = useUpdate();
  const [tip, setTip] = useState(/** @type {{lines: string[], style: Record<string, string>} | null} */ (null));
  useLayoutEffect(() => {
    store.map = new MapCanvas(element.current, store, { select, setTip });
    return () => {
      store.map?.close();
      store.map = undefined;
    };
  }, []);
  useLayoutEffect(() => store.map?.show({ passed, size, selected }), [passed, size, selected, store.fleet.shape]);
  useThemeChange(() => store.map?.recolour());
  useTopics(store, ['fleet'], () => (store.map?.shape === store.fleet.shape ? store.map.redraw() : update()));
  return [
    h('div', { class: 'sheet', tabIndex: 0, role: 'application', 'aria-label': 'Map of GPUs', 'aria-describedby': 'maphelp', ref: element },
      h('canvas', { 'aria-hidden': 'true' })),
    tip && h('div', { class: 'tip', 'aria-hidden': 'true', style: tip.style }, tip.lines.map((line, i) => h(i ? 'div' : 'strong', null, line))),
  ];
}
