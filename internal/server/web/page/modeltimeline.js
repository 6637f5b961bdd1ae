// @ts-check
// Which model was awake on each GPU, from GET /v1/model-activity.
import { h } from './vendor/preact.js';
import { useRef } from './vendor/hooks.js';
import { palette } from './colours.js';
import { options } from './forms.js';
import { go, modelAddress } from './place.js';
import { clock, count, span } from './words.js';

const periods = [1, 2, 5, 15, 60]; // minutes
/** @type {Record<string, string>} */
const states = { awake: 'awake', waking: 'waking', starting: 'cold start' };

const colourOf = palette();

/** @typedef {Omit<Api<'ModelSpan'>, 'from' | 'to'> & {from: number, to: number, lasts: boolean}} Span */
/** @typedef {{from: number, to: number, match: import('./models.js').Match, width: number}} Scale */

/**
 * @param {{activity: Api<'ModelActivity'>, gpus: Map<string, Api<'GPU'> | undefined>, match: Scale['match'],
 *   minutes: number, setMinutes: (minutes: number) => void}} props
 */
export function Timeline({ activity, gpus, match, minutes, setMinutes }) {
  const rows = useRef(/** @type {HTMLDivElement | null} */ (null));
  const lanes = useRef(/** @type {Map<string, Span[][]>} */ (new Map()));
  const to = Date.parse(activity.now);
  const scale = { from: to - minutes * 60000, to, match, width: rows.current?.clientWidth ?? innerWidth };
  const spans = (activity.spans ?? []).filter((s) => s.state in states)
    .map((s) => ({ ...s, from: Date.parse(s.from), to: s.to ? Date.parse(s.to) : to, lasts: !s.to }))
    .filter((s) => s.to > scale.from).sort((a, b) => a.from - b.from || a.to - b.to);
  const numberOf = (/** @type {string} */ id) => gpus.get(id)?.gpu ?? 0;
  const devices = [...new Set(spans.flatMap((s) => s.devices ?? []))].sort((a, b) => numberOf(a) - numberOf(b));
  const before = lanes.current;
  lanes.current = new Map();
  const drawn = devices.map((id) => {
    const own = spans.filter((s) => s.devices?.includes(id));
    const packed = packLanes(own, before.get(id) ?? []);
    lanes.current.set(id, packed);
    own.forEach((s, i) => s.model && colourOf(s.model, own.slice(Math.max(i - 4, 0), i + 5).map((near) => near.model)));
    return gpuRow(gpus.get(id), own, packed, scale);
  });
  const onChange = (/** @type {{currentTarget: HTMLSelectElement}} */ { currentTarget }) => setMinutes(Number(currentTarget.value));
  return h('section', { class: 'card swaps', 'aria-label': 'Timeline' },
    h('div', { class: 'row' }, h('h2', null, 'Awake on each GPU'),
      h('ul', { class: 'legend' }, Object.entries(states).map(([state, name]) => h('li', null, h('span', { class: `swap ${state}` }), name))),
      h('select', { 'aria-label': 'Period of the timeline', value: minutes, onChange }, options(periods.map((n) => [String(n), `Last ${n} min`])))),
    h('div', { ref: rows }, drawn,
      devices.length ? axis(scale) : h('p', { class: 'dim' }, 'No model was awake in this period. A request starts one.')));
}

/**
 * packLanes keeps a span in the lane that it had before, and a model's wake in line with what follows it.
 * @param {Span[]} spans
 * @param {Span[][]} before
 */
function packLanes(spans, before) {
  const keyOf = (/** @type {Span} */ s) => `${s.from} ${s.model}`;
  const known = new Map(before.flatMap((lane, i) => lane.map((s) => [keyOf(s), i])));
  /** @type {Span[][]} */
  const lanes = before.map(() => []);
  for (const s of spans) {
    const free = lanes.filter((lane) => (lane.at(-1)?.to ?? 0) <= s.from);
    const lane = free.find((l) => l === lanes[known.get(keyOf(s)) ?? -1]) ?? free.find((l) => l.at(-1)?.model === s.model) ?? free[0];
    if (lane) lane.push(s);
    else lanes.push([s]);
  }
  return lanes.filter((lane) => lane.length);
}

/** @param {Api<'GPU'> | undefined} gpu @param {Span[]} spans @param {Span[][]} lanes @param {Scale} scale */
function gpuRow(gpu, spans, lanes, scale) {
  const wakes = count(spans.filter((s) => s.state === 'waking').length, 'wake');
  const awake = spans.filter((s) => s.lasts && s.state === 'awake').map(nameOf).join(', ');
  return h('div', { class: 'swaprow' },
    h('div', { class: 'swapgpu' }, h('strong', null, `GPU ${gpu?.gpu ?? ''}`), h('small', { title: gpu?.host }, gpu?.host), h('small', null, wakes)),
    h('div', { class: 'swaplanes', role: 'img', 'aria-label': `Awake now: ${awake || 'no model'}` },
      lanes.map((lane) => h('div', { class: 'swaplane' }, lane.map((s) => swapBar(s, scale))))));
}

/**
 * swapBar leads to the model's page, which has the reasons of its tooltip as text.
 * @param {Span} s
 * @param {Scale} scale
 */
function swapBar(s, { from, to, match, width }) {
  const left = Math.max(s.from - from, 0) / (to - from);
  const share = (s.to - from) / (to - from) - left;
  const faded = match && !match(s.model);
  return h('span', {
    class: `swap ${s.state} ${s.model ? colourOf(s.model) : ''} ${faded ? 'faded' : ''}`,
    style: { left: `${100 * left}%`, width: `${100 * share}%` },
    title: `${nameOf(s)}: ${states[s.state]} from ${clock(s.from, true)} for ${span((s.to - s.from) / 1000)}`
      + (s.why ? `\nBegan: ${s.why}` : '') + (s.why_ended ? `\nEnded: ${s.why_ended}` : ''),
    onClick: () => { if (s.model && !s.removed) go(modelAddress(s.model)); },
  }, !faded && share * width > 36 && nameOf(s).split('/').at(-1));
}

/** @param {Scale} scale */
function axis({ from, to }) {
  const steps = 4;
  return h('div', { class: 'swapaxis' },
    Array.from({ length: steps + 1 }, (_, i) => h('small', null, clock(from + (to - from) * i / steps, true))));
}

/** @param {Span} s */
function nameOf(s) { return s.model ? s.model + (s.removed ? ' (removed)' : '') : "(another tenant's)"; }
