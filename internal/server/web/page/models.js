// The Models tab: which model is awake where, the GPUs that they need and hold, and their latest requests.
import { el, fill, link, table } from './dom.js';
import { matcher } from './filters.js';
import { modelButtons, modelState } from './modelactions.js';
import { addModelButton, reasonOrProgress } from './modeladd.js';
import { contextsCard } from './modelcontexts.js';
import { modelMemory } from './modelmemory.js';
import { goodShare, requestTable, summaryTTFT } from './modelrequests.js';
import { selectorRequests, targetsLine } from './modelselector.js';
import { modelTimeline } from './modeltimeline.js';
import { all, call } from './net.js';
import { address, go, modelAddress } from './place.js';
import { dayMs, plot } from './plot.js';
import { poll } from './poll.js';
import { redraw } from './redraw.js';
import { mayRun } from './roles.js';
import { emptyState, tiles } from './widgets.js';
import { count, num, percent } from './words.js';

const fewRows = 12;
const sum = (items, key) => items.reduce((n, item) => n + (item[key] ?? 0), 0);

export function models(root, store, at) {
  const page = { store, filters: at.filters, gpus: new Map(), expanded: false, onlyBad: false, draw };
  const [above, catalogue, needs, below] = ['column', 'column', 'needs', 'column'].map((name) => el('div', { class: name }));
  const timeline = modelTimeline(changePeriod, (name) => name && go(modelAddress(name)));
  const charts = el('div', { class: 'column', hidden: true }, timeline.element, needs);
  const poller = poll(2000, () => load(timeline.minutes(), page.onlyBad, page.gpus), (answer) => {
    Object.assign(page, answer);
    draw();
  });
  page.refusal = el('p', { role: 'alert', class: 'fault banner' });
  page.reload = poller.now;
  fill(at.tools, link('/keys', { class: 'button' }, 'API keys and URL'), mayRun(store.self) && addModelButton(poller.now));
  fill(root, poller.fault, el('div', { class: 'models column' }, above, page.refusal, catalogue, charts, below));

  function changePeriod() {
    poller.setInterval(2000 * Math.ceil(timeline.minutes() / 10)); // An hour has thousands of bars, which barely move.
    poller.now();
  }

  function draw() {
    const { list, activity } = page;
    if (!list) return;
    const finishing = (list.removed ?? []).map((m) => el('p', { class: 'note' }, `Model ${m.id} was removed, and finishes ${count(m.running, 'request')}.`));
    catalogue.hidden = charts.hidden = below.hidden = list.data.length + finishing.length === 0;
    if (charts.hidden) return redraw(above, noModels(store.self));
    const match = matcher(page.filters.q);
    redraw(above, summary(page), finishing, list.warnings?.map((warning) => el('p', { class: 'note' }, warning)));
    timeline.show(activity, page.gpus, match);
    redraw(needs, needsCard(activity));
    redraw(catalogue, modelsCard(page, match));
    redraw(below, list.context_advice?.map(contextsCard), requestsCard(page, match), modelMemory(list.gpus ?? [], page.gpus, match, !store.self.tenant));
  }

  return {
    filter(filters) {
      page.filters = filters;
      draw();
    },
    close: poller.close,
  };
}

// load also adds the GPUs that models use to gpus, by their IDs.
async function load(minutes, onlyBad, gpus) {
  const [list, activity] = await Promise.all([call('/v1/models', { headers: { 'Gpupool-View': 'manage' } }),
    call(address('/v1/model-activity', { minutes, only_bad: onlyBad }))]);
  const unknown = [...activity.spans ?? [], ...list.gpus ?? []].flatMap((user) => user.devices ?? []).filter((id) => !gpus.has(id));
  if (unknown.length) {
    for (const gpu of await all('/v1/gpus')) gpus.set(gpu.id, gpu);
    for (const id of unknown) gpus.set(id, gpus.get(id)); // A GPU that has been removed is not asked for again.
  }
  return { list, activity, minutes, requests: (activity.requests ?? []).sort((a, b) => Date.parse(b.at) - Date.parse(a.at)) };
}

// noModels points at the form, which is on this page unless elsewhere is set.
export function noModels(self, { elsewhere = false } = {}) {
  const command = el('code', null, 'gpupool models add Qwen/Qwen3-8B');
  const form = elsewhere ? link('/models', null, 'Add a model') : ['Choose ', el('strong', null, 'Add a model'), ' above'];
  return emptyState('No models yet', ...mayRun(self) ? [form, ', or run ', command, '.'] : ['An admin can add one on the Models page, or with ', command, '.']);
}

function summary({ list, activity: { total, incomplete }, minutes }) {
  const served = list.data.filter((m) => !m.targets && !m.remote); // These are on no GPU.
  const states = ['awake', 'asleep', 'cold'].map((state) => [served.filter((m) => m.state === state).length, state]).filter(([n]) => n);
  const gpus = new Set((list.gpus ?? []).flatMap((worker) => worker.devices)).size;
  const period = `in the last ${minutes} min`;
  return [tiles([
    ['Models', `${num(served.length)} on ${count(gpus, 'GPU')}`, states.map((pair) => pair.join(' ')).join(', ')],
    ['Good requests', goodShare(total.good, total.judged), `of ${num(total.judged)} ${period}${total.failed ? `; ${num(total.failed)} failed` : ''}`],
    ['TTFT p50 / p95', summaryTTFT(total), period],
    ['Requests running', num(sum([...list.data, ...list.removed ?? []], 'running')), `${num(sum(list.data, 'waiting'))} queued`],
  ]), incomplete && el('p', { class: 'dim' }, `Of these ${minutes} min, ${incomplete}.`)];
}

function needsCard(activity) {
  const now = Date.parse(activity.now);
  const periods = (activity.gpus ?? []).map((change, i, changes) =>
    ({ ...change, from: Math.max(Date.parse(change.at), now - dayMs), to: changes[i + 1] ? Date.parse(changes[i + 1].at) : now }));
  const series = [{ key: 'held_gpus', name: 'held', style: 'held', area: true }, { key: 'needed_gpus', name: 'needed', style: 'needed' }];
  const last = periods.at(-1);
  return last && el('section', { class: 'card' },
    el('div', { class: 'row cardhead' }, el('h2', null, 'GPUs needed and held'),
      el('span', { class: 'dim' }, `The SLOs need about ${count(last.needed_gpus, 'GPU')} now, and the models hold ${num(last.held_gpus)}.`)),
    plot({ title: 'GPUs of the models', periods, series }));
}

function toggle(page, setting, texts) {
  return el('button', { class: 'link', 'data-key': setting, onclick: () => {
    page[setting] = !page[setting];
    page.draw();
    page.reload();
  } }, texts[Number(page[setting])]);
}

function modelsCard(page, match) {
  const shown = page.list.data.filter((m) => !match || match(m.id));
  const used = (m, key) => sum(m.usage ?? [], key);
  const columns = [
    { name: 'Model', cell: (m) => link(modelAddress(m.id), { 'data-key': `model-${m.id}` }, m.id) },
    { name: 'State', class: 'state', cell: (m) => [modelState(m), reasonOrProgress(m), m.targets && targetsLine(m)] },
    { name: `TTFT p50 / p95, ${page.minutes} min`, class: 'n', cell: (m) => summaryTTFT(page.activity.by_model?.[m.id]) },
    { name: 'Good, in all', class: 'n', cell: (m) => goodShare(used(m, 'good'), used(m, 'judged')) },
    { name: 'KV use', class: 'n', cell: (m) => percent(m.cache?.kv_use) },
    { name: 'Running / queued', class: 'n', cell: (m) => `${num(m.running)} / ${num(m.waiting)}` },
    { name: 'Requests', class: 'n', cell: (m) => num(m.targets ? selectorRequests(m) : used(m, 'requests')) },
    { name: 'Actions', class: 'n acts', cell: (m) => modelButtons(m, page) },
  ];
  return el('section', { class: 'card flush' },
    el('div', { class: 'row cardhead' }, el('h2', null, 'Catalogue'), shown.length > fewRows && toggle(page, 'expanded', [`Show all ${shown.length}`, 'Show fewer'])),
    table('Models', columns, page.expanded ? shown : shown.slice(0, fewRows), match ? 'No model matches the search.' : 'No models.'));
}

function requestsCard(page, match) {
  const shown = page.requests.filter((r) => !match || match(r.model) || r.selector && match(r.selector));
  return el('section', { class: 'card flush requests' },
    el('div', { class: 'row cardhead' }, el('h2', null, 'Recent requests'), toggle(page, 'onlyBad', ['Show only slow and failed', 'Show good ones too'])),
    requestTable(shown.slice(0, match || page.onlyBad ? 50 : fewRows)));
}
