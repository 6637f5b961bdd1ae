// @ts-check
// The Models tab: which model is awake where, the GPUs that they need and hold, and their latest requests.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { dayMs, plot } from './chart.js';
import { matcher } from './filters.js';
import { modelButtons, useActions } from './modelactions.js';
import { contextsCard } from './modelcontexts.js';
import { askNewModel } from './modelengineform.js';
import { modelMemory } from './modelmemory.js';
import { askRemote } from './modelremoteform.js';
import { goodShare, requestsCard, summaryTTFT, usageSum } from './modelrequests.js';
import { addedNote } from './modelsave.js';
import { selectorRequests, targetsLine } from './modelselector.js';
import { askSelector } from './modelselectorform.js';
import { listModels, modelState, reasonOrProgress } from './modelstate.js';
import { Timeline } from './modeltimeline.js';
import { all, call } from './net.js';
import { address, modelAddress } from './place.js';
import { mayRun } from './roles.js';
import { emptyState, link, table, tiles } from './ui.js';
import { Slot, usePoll } from './view.js';
import { count, num, percent } from './words.js';

const fewRows = 12;

/** @typedef {Awaited<ReturnType<typeof load>>} Loaded */
/** @typedef {((name: string) => boolean) | null} Match */

/** @param {ViewProps} props */
export function Models({ store, at, filters: { q: search = '' } }) {
  const [minutes, setMinutes] = useState(matchMedia('(max-width: 760px)').matches ? 1 : 2);
  const [onlyBad, setOnlyBad] = useState(false);
  const [added, setAdded] = useState(/** @type {Api<'Model'> | null} */ (null));
  const [gpus] = useState(() => new Map());
  const every = 2000 * Math.ceil(minutes / 10); // An hour has thousands of bars, which barely move.
  const poller = usePoll(every, () => load({ minutes, only_bad: onlyBad, search }, gpus), [minutes, onlyBad, search]);
  const actions = useActions(store.self, poller.now);
  /** @type {import('./modelsave.js').Saved} */
  const saved = (reply) => {
    setAdded(reply);
    poller.now();
  };

  function content(/** @type {Loaded} */ loaded) {
    const { list, activity } = loaded;
    const requests = requestsCard(activity, search || onlyBad ? 50 : fewRows, onlyBad, setOnlyBad);
    if (list.data.length === 0 && !list.removed) return [noModels(store.self), (activity.matching > 0 || onlyBad) && requests];
    const match = modelMatcher(search, list.data);
    return [
      summary(loaded),
      list.removed?.map((m) => h('p', { class: 'note' }, `Model ${m.id} was removed, and finishes ${count(m.running, 'request')}.`)),
      list.warnings?.map((warning) => h('p', { class: 'note' }, warning)),
      actions.refusal,
      h(Catalogue, { loaded, match, actions, added: added?.id }),
      h(Timeline, { activity, gpus, match, minutes, setMinutes }),
      needsCard(activity), list.context_advice?.map(contextsCard), requests, modelMemory(list.gpus ?? [], gpus, match, !store.self.tenant),
    ];
  }

  const existing = poller.value?.list.data ?? [];
  return h('div', { class: 'models column' },
    h(Slot, { into: at.tools }, link('/keys', { class: 'button' }, 'API keys and URL'), mayRun(store.self) && [
      h('button', { 'data-key': 'addselector', disabled: existing.length === 0, onClick: () => askSelector(store, existing, saved) }, 'Add a selector'),
      h('button', { 'data-key': 'addremote', onClick: () => askRemote(store, saved) }, 'Add a remote model'),
      h('button', { class: 'main', 'data-key': 'addmodel', onClick: () => askNewModel(saved) }, 'Add a model'),
    ]),
    poller.fault, added && addedNote(added, existing), poller.value && content(poller.value));
}

/**
 * load also adds the GPUs that models use to gpus, by their IDs.
 * @param {{minutes: number, only_bad: boolean, search: string}} query
 * @param {Map<string, Api<'GPU'> | undefined>} gpus
 */
async function load(query, gpus) {
  /** @type {[Api<'ModelList'>, Api<'ModelActivity'>]} */
  const [list, activity] = await Promise.all([listModels(), call(address('/v1/model-activity', query))]);
  const unknown = [...activity.spans ?? [], ...list.gpus ?? []].flatMap((user) => user.devices ?? []).filter((id) => !gpus.has(id));
  if (unknown.length) {
    for (const gpu of await all('/v1/gpus')) gpus.set(gpu.id, gpu);
    for (const id of unknown) gpus.set(id, gpus.get(id)); // A GPU that has been removed is not asked for again.
  }
  return { list, activity, minutes: query.minutes };
}

/**
 * modelMatcher finds a model by its name and its aliases, as the server does for requests.
 * @param {string} search
 * @param {Api<'Model'>[]} existing
 * @returns {Match}
 */
function modelMatcher(search, existing) {
  const match = matcher(search);
  const aliases = new Map(existing.map((m) => [m.id, m.aliases]));
  return match && ((name) => match([name, ...aliases.get(name) ?? []].join(' ')));
}

/**
 * noModels points at the form, which is on this page unless elsewhere is set.
 * @param {Api<'Self'>} self
 */
export function noModels(self, { elsewhere = false } = {}) {
  const command = h('code', null, 'gpupool models add Qwen/Qwen3-8B');
  const form = elsewhere ? link('/models', null, 'Add a model') : ['Choose ', h('strong', null, 'Add a model'), ' above'];
  return emptyState('No models yet',
    mayRun(self) ? [form, ', or run ', command, '.'] : ['An admin can add one on the Models page, or with ', command, '.']);
}

/** @param {Loaded} loaded */
function summary({ list, activity: { total, incomplete }, minutes }) {
  const served = list.data.filter((m) => !m.targets && !m.remote); // These are on no GPU.
  const states = ['awake', 'asleep', 'cold'].map((state) => [served.filter((m) => m.state === state).length, state]).filter(([n]) => n);
  const gpus = new Set((list.gpus ?? []).flatMap((worker) => worker.devices)).size;
  const running = [...list.data, ...list.removed ?? []].reduce((n, m) => n + m.running, 0);
  const failures = total.failed ? `; ${num(total.failed)} failed` : '';
  const period = `in the last ${minutes} min`;
  return [tiles([
    ['Models', `${num(served.length)} on ${count(gpus, 'GPU')}`, states.map((pair) => pair.join(' ')).join(', ')],
    ['Good requests', goodShare(total.good, total.judged), `of ${num(total.judged)} ${period}${failures}`],
    ['TTFT p50 / p95', summaryTTFT(total), period],
    ['Requests running', num(running), `${num(list.data.reduce((n, m) => n + m.waiting, 0))} queued`],
  ]), incomplete && h('p', { class: 'dim' }, `Of these ${minutes} min, ${incomplete}.`)];
}

/** @param {Api<'ModelActivity'>} activity */
function needsCard(activity) {
  const now = Date.parse(activity.now);
  const periods = (activity.gpus ?? []).map((change, i, changes) =>
    ({ ...change, from: Math.max(Date.parse(change.at), now - dayMs), to: changes[i + 1] ? Date.parse(changes[i + 1].at) : now }));
  const series = [{ key: 'held_gpus', name: 'held', style: 'held', area: true }, { key: 'needed_gpus', name: 'needed', style: 'needed' }];
  const last = periods.at(-1);
  return last && h('section', { class: 'card needs' },
    h('div', { class: 'row cardhead' }, h('h2', null, 'GPUs needed and held'),
      h('span', { class: 'dim' }, `The SLOs need about ${count(last.needed_gpus, 'GPU')} now, and the models hold ${num(last.held_gpus)}.`)),
    plot({ title: 'GPUs of the models', periods, series }));
}

/**
 * Catalogue never folds away a model that has a problem, that is getting its files, or that the user has just added.
 * @param {{loaded: Loaded, match: Match, actions: import('./modelactions.js').Actions, added?: string}} props
 */
function Catalogue({ loaded: { list, activity, minutes }, match, actions, added }) {
  const [expanded, setExpanded] = useState(false);
  const found = list.data.filter((m) => !match || match(m.id));
  const hasProblem = (/** @type {Api<'Model'>} */ m) => m.failing || m.problem || m.revision?.state === 'failed';
  const few = found.filter((m, i) => i < fewRows || m.id === added || m.stage === 'preparing_files' || hasProblem(m));
  return h('section', { class: 'card flush' },
    h('div', { class: 'row cardhead' }, h('h2', null, 'Catalogue'), few.length < found.length
      && h('button', { class: 'link', 'data-key': 'expanded', onClick: () => setExpanded(!expanded) }, expanded ? 'Show fewer' : `Show all ${found.length}`)),
    table('Models', [
      { name: 'Model', cell: (m) => [h('div', null, link(modelAddress(m.id), { 'data-key': `model-${m.id}` }, m.id)),
        m.aliases && h('small', { class: 'twolines' }, `also ${m.aliases.join(', ')}`)] },
      { name: 'State', class: 'state', cell: (m) => [modelState(m), reasonOrProgress(m, 'twolines'), m.targets && targetsLine(m)] },
      { name: `TTFT p50 / p95, ${minutes} min`, class: 'n', cell: (m) => summaryTTFT(activity.by_model?.[m.id]) },
      { name: 'Good, in all', class: 'n', cell: (m) => goodShare(usageSum(m, 'good'), usageSum(m, 'judged')) },
      { name: 'KV use', class: 'n', cell: (m) => percent(m.cache?.kv_use) },
      { name: 'Running / queued', class: 'n', cell: (m) => `${num(m.running)} / ${num(m.waiting)}` },
      { name: 'Requests', class: 'n', cell: (m) => num(m.targets ? selectorRequests(m) : usageSum(m, 'requests')) },
      { name: 'Actions', class: 'n acts', cell: (m) => modelButtons(m, actions) },
    ], expanded ? found : few, match ? 'No model has such a name or alias.' : 'No models.', (m) => m.id));
}
