// @ts-check
// A model's page: its state and requests, and for operators its log and its revisions.
import { h } from './vendor/preact.js';
import { useRef, useState } from './vendor/hooks.js';
import { Log } from './log.js';
import { modelButtons, removeButton, useActions } from './modelactions.js';
import { exampleRequest } from './modelconnect.js';
import { askModelChange } from './modelengineform.js';
import { askRemote } from './modelremoteform.js';
import { goodShare, requestsCard, runningCard, summaryTTFT, usageSum } from './modelrequests.js';
import { failureNote, revisionsCard } from './modelrevisions.js';
import { targetsCard } from './modelselector.js';
import { askSelector } from './modelselectorform.js';
import { failedChange, failureText, isFailing, listModels, modelPath, modelState, reasonOrProgress, stageText } from './modelstate.js';
import { call } from './net.js';
import { address } from './place.js';
import { mayRun } from './roles.js';
import { commandLine } from './taskwords.js';
import { card, codeBlock, emptyState, facts, link, table, tenantName, tiles } from './ui.js';
import { Slot, usePoll } from './view.js';
import { clock, count, mib, num, percent } from './words.js';

/** @param {ViewProps} props */
export function ModelPage({ store, at }) {
  const name = at.filters.model ?? '';
  const [onlyBad, setOnlyBad] = useState(false);
  const [replied, setReplied] = useState(/** @type {string[]} */ ([])); // The server gives some warnings only in its reply to a change.
  const poller = usePoll(2000, () => load(name, onlyBad), [onlyBad]);
  const actions = useActions(store.self, poller.now);
  const wasShown = useRef(false);
  if (!poller.value) {
    return [poller.fault, poller.value === null && [
      h(Slot, { into: at.title }, h('span', { class: 'clip' }, name)),
      emptyState(wasShown.current ? 'This model was removed' : 'Model not found', link('/models', null, 'Show all models'))]];
  }
  wasShown.current = true;
  const { shown, activity, latest, running, others } = poller.value;
  /** @type {import('./modelsave.js').Saved} */
  const saved = ({ fit }) => {
    setReplied(fit?.warnings?.filter((warning) => !shown.fit?.warnings?.includes(warning)) ?? []);
    poller.now();
  };
  // Only those who get the definition may read the log, which can hold any tenant's prompts.
  const hasLog = shown.spec && !shown.targets && !shown.remote;
  return h('div', { class: 'models column' },
    h(Slot, { into: at.title }, h('span', { class: 'clip', title: shown.id }, shown.id), ' ', modelState(shown)),
    h(Slot, { into: at.tools }, modelButtons(shown, actions), editButton(store, shown, others, saved), removeButton(shown, actions)),
    poller.fault, actions.refusal,
    failedChange(shown) && failureNote(shown, actions),
    shown.stage && h('div', { class: 'card', role: 'status' }, h('p', null, `The model is ${stageText(shown)}…`), reasonOrProgress(shown)),
    notes(shown, replied).map((text) => h('p', { class: 'note', key: text }, text)),
    (shown.targets || shown.remote) && shown.fit && h('p', null, shown.fit.summary),
    shown.targets ? targetsCard(shown) : summary(shown, latest),
    h('div', { class: 'twocolumns' },
      h('div', { class: 'column' },
        hasLog && h(Log, { path: (query) => address(`${modelPath(shown.id)}/logs`, query), fileName: `${shown.id}.log` }),
        shown.remote && wentOutCard(shown, store.self),
        card('Call it', codeBlock(exampleRequest('curl', shown.id, shown.kind), 'shell'), h('p', null, link('/keys', null, 'Create an API key'))),
        transitionsCard(shown)),
      h('div', { class: 'column' }, !shown.targets && revisionsCard(shown, actions), detailsCard(shown))),
    runningCard(running), requestsCard(activity, onlyBad ? 50 : 20, onlyBad, setOnlyBad));
}

/**
 * load returns null if there is no such model.
 * @param {string} name
 * @param {boolean} onlyBad
 */
async function load(name, onlyBad) {
  const activityOf = (/** @type {boolean} */ bad) => call(address('/v1/model-activity', { minutes: 1, model: name, only_bad: bad }));
  try {
    /** @type {[Api<'Model'>, Api<'RunningRequests'>, Api<'ModelActivity'>, Api<'ModelActivity'> | null]} */
    const [shown, running, all, bad] = await Promise.all([
      call(modelPath(name)), call(`${modelPath(name)}/running`), activityOf(false), onlyBad ? activityOf(true) : null]);
    const others = shown.targets && shown.definition ? (await listModels()).data : [];
    return { shown, others, running: running.items ?? [], activity: bad ?? all, latest: all.latest?.[shown.id] };
  } catch (error) {
    if (/** @type {Fault} */ (error).status === 404) return null;
    throw error;
  }
}

/**
 * editButton is not for adapters, nor for the models of the configuration file.
 * @param {Store} store
 * @param {Api<'Model'>} shown
 * @param {Api<'Model'>[]} others
 * @param {import('./modelsave.js').Saved} saved
 */
function editButton(store, shown, others, saved) {
  function onClick() {
    if (shown.targets) askSelector(store, others, saved, shown);
    else if (shown.remote) askRemote(store, saved, shown);
    else askModelChange(shown, saved);
  }
  return mayRun(store.self) && shown.definition && !shown.fixed && !shown.base && h('button', { 'data-key': 'editmodel', onClick }, 'Edit');
}

/** @param {Api<'Model'>} shown @param {string[]} replied */
function notes(shown, replied) {
  const { reason, stage, revision, fit } = shown;
  return [...new Set([
    !stage && !failedChange(shown) && (isFailing(shown) ? failureText(shown) : reason),
    revision?.state === 'rolling_out' && `A change is rolling out. ${revision.waits ?? ''}`,
    ...replied, ...fit?.warnings ?? [], ...fit?.context_advice?.split('\n') ?? [],
  ])].filter(Boolean);
}

/** @param {Api<'Model'>} shown @param {Api<'RequestSummary'>} [latest] */
function summary(shown, latest) {
  const { running, waiting, cache } = shown;
  return tiles([
    ['Requests', num(usageSum(shown, 'requests')), `${num(usageSum(shown, 'failed'))} failed`],
    ['Good requests', goodShare(usageSum(shown, 'good'), usageSum(shown, 'judged')), 'answered within the SLOs'],
    ['TTFT p50 / p95', summaryTTFT(latest), latest ? `of its last ${count(latest.requests, 'request')}` : 'no recent requests'],
    ['Requests running', num(running), `${num(waiting)} queued${cache ? `, KV cache ${percent(cache.kv_use)} full` : ''}`],
  ]);
}

/** @param {Api<'Model'>} remote @param {Api<'Self'>} self */
function wentOutCard({ usage }, self) {
  return h('section', { class: 'card flush' }, h('h2', { class: 'cardhead' }, 'What went out ', h('small', null, 'since it was added')),
    table('What went out', [
      { name: 'Tenant', cell: (row) => tenantName(row.tenant, self) },
      { name: 'Requests', class: 'n', cell: (row) => num(row.requests) },
      { name: 'Tokens in', class: 'n', cell: (row) => num(row.prompt_tokens) },
      { name: 'Tokens out', class: 'n', cell: (row) => num(row.completion_tokens) },
    ], usage ?? [], self.tenant ? 'None of your prompts has gone to it.' : 'No prompt has gone to it.'));
}

/** @param {Api<'Model'>} shown */
function detailsCard(shown) {
  const { fit, copies, aliases, base, targets, remote, context_length: context, runs_as: user } = shown;
  const spec = failedChange(shown) ? { ...shown.revision?.previous, tenants: shown.spec?.tenants } : shown.spec;
  const command = spec?.source ? fit?.command : spec?.command;
  const replicas = copies.map((copy) => `${copy.state}${copy.changes ? ` → ${copy.changes}` : ''} on ${copy.host}`).join('; ');
  const pairs = [
    ['Patience', targets && spec && (spec.patience ?? '5s')],
    ['Runs', remote && 'elsewhere, so its prompts leave this server'],
    ['URL', spec?.url],
    ['Key', remote && spec && (spec.secrets ? `in the secret ${spec.secrets[0]}` : 'none')],
    ['Replicas', !targets && !remote && (replicas || 'none: a request starts one')],
    ['Upstream name', spec?.upstream_name],
    ['Aliases', aliases?.join(', ')],
    ['Adapter of', base],
    ['Context', context && `${num(context)} tokens`],
    ['Engine', [fit?.engine, copies[0]?.version].filter(Boolean).join(' ')],
    ['Weights', fit?.weights_mib && mib(fit.weights_mib)],
    ['Source', spec?.source],
    ['Image', spec?.image],
    ['Command', command?.length && h('code', null, commandLine(command))],
    ['Runs as', user],
    ['Tenants', spec?.tenants?.includes('*') ? 'all' : spec?.tenants?.join(', ')],
  ];
  return pairs.some(([, value]) => value) && card('Details', facts(pairs));
}

/** @param {Api<'Model'>} shown */
function transitionsCard({ transitions }) {
  const items = (transitions ?? []).toReversed().map((t) => h('li', null, h('time', { dateTime: t.at }, clock(t.at, true)),
    h('span', null, t.phase.replaceAll('_', ' '), ' · ', h('span', { class: 'dim' }, t.reason.replaceAll('_', ' '),
      t.for_model && ` for model ${t.for_model}`, t.for_task && ` for task ${t.for_task}`, t.detail && `: ${t.detail}`))));
  const earlier = items.splice(8);
  return items.length > 0 && card('What its engines did', h('ol', { class: 'told' }, items),
    earlier.length > 0 && h('details', null, h('summary', null, `${num(earlier.length)} earlier`), h('ol', { class: 'told' }, earlier)));
}
