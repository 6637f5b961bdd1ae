// A model's page: its state and requests, and for operators its log and its revisions.
import { el, fill, link } from './dom.js';
import { logView } from './logview.js';
import { actionButton, failedChange, modelButtons, modelPath, modelState, removeButton, stageText } from './modelactions.js';
import { reasonOrProgress } from './modeladd.js';
import { exampleRequest } from './modelconnect.js';
import { editButton } from './modeledit.js';
import { belongsTo, goodShare, requestTable, runningTable, summaryTTFT } from './modelrequests.js';
import { targetsCard } from './modelselector.js';
import { call } from './net.js';
import { address } from './place.js';
import { poll } from './poll.js';
import { redraw } from './redraw.js';
import { mayRun } from './roles.js';
import { commandLine } from './taskwords.js';
import { badge, card, codeBlock, emptyState, facts, tiles } from './widgets.js';
import { clock, count, mib, num, percent } from './words.js';

export function model(root, store, at) {
  const name = at.filters.model;
  const [above, logBox, main, beside, below] = Array.from({ length: 5 }, () => el('div', { class: 'column' }));
  const poller = poll(2000, load, (answer) => (answer ? draw(answer) : drawMissing()));
  const page = { store, refusal: el('p', { role: 'alert', class: 'fault banner' }), reload: poller.now };
  let log = null;
  let wasShown = false;
  fill(root, poller.fault, page.refusal, el('div', { class: 'models column' }, above,
    el('div', { class: 'twocolumns' }, el('div', { class: 'column' }, logBox, main), beside), below));

  function load() {
    return Promise.all([call(modelPath(name)), call('/v1/model-activity?minutes=1'), call(`${modelPath(name)}/running`)])
      .catch((error) => { if (error.status !== 404) throw error; });
  }

  function drawMissing() {
    log?.close();
    log = null;
    for (const part of [at.tools, logBox, main, beside, below, page.refusal]) part.replaceChildren();
    redraw(at.title, el('span', { class: 'clip' }, name));
    redraw(above, emptyState(wasShown ? 'This model was removed' : 'Model not found', link('/models', null, 'Show all models')));
  }

  function draw([shown, activity, running]) {
    wasShown = true;
    if (shown.spec && !shown.targets && !shown.remote && !log) { // Only those who get the definition may read the log, which can hold any tenant's prompts.
      log = logView({ path: (tail) => address(`${modelPath(shown.id)}/logs`, { tail }), fileName: () => `${shown.id}.log` });
      fill(logBox, log.element);
    }
    const requests = (activity.requests ?? []).filter((request) => belongsTo(request, shown));
    redraw(at.title, el('span', { class: 'clip', title: shown.id }, shown.id), ' ', modelState(shown));
    redraw(at.tools, modelButtons(shown, page), editButton(shown, page), removeButton(shown, page));
    redraw(above, failedChange(shown) && failureNote(shown, page), shown.stage && stageLine(shown), notes(shown).map((text) => el('p', { class: 'note' }, text)),
      shown.targets ? targetsCard(shown) : summary(shown, activity.latest?.[shown.id]));
    redraw(main, card('Call it', codeBlock(exampleRequest('curl', shown.id, shown.kind), 'shell'), el('p', null, link('/keys', null, 'Create an API key'))), transitionsCard(shown));
    redraw(beside, !shown.targets && revisionsCard(shown, page), detailsCard(shown));
    redraw(below, runningCard(running.items),
      el('section', { class: 'card flush' }, el('h2', { class: 'cardhead' }, 'Recent requests'), requestTable(requests.slice(0, 20))));
  }

  return { close() {
    poller.close();
    log?.close();
  } };
}

// runningCard lists the oldest requests, among which a runaway answer would be.
function runningCard(requests) {
  return requests.length > 0 && el('section', { class: 'card flush' }, el('h2', { class: 'cardhead' }, 'Running requests'), runningTable(requests.slice(0, 20)));
}

const undoWarning = 'Its definition comes back as a new revision. If it needs new engines, the present ones serve until those have answered.';

function failureNote(shown, page) {
  const serving = shown.history.find((entry) => entry.serving);
  return el('div', { class: 'note' }, el('p', null, `The last change failed, so the revision before it serves${shown.revision.failure ? `: ${shown.revision.failure}` : '.'}`),
    mayRun(page.store.self) && el('div', { class: 'row' },
      serving && !shown.fixed && actionButton(shown, page, { action: `undo?to=${serving.number}`, key: 'undo', text: 'Undo the change',
        warning: `The definition of revision ${serving.number}, which serves now, replaces the one that failed.` }),
      actionButton(shown, page, { action: 'load', key: 'retry', text: 'Try the change again' })));
}

function stageLine(shown) { return el('div', { class: 'card', role: 'status' }, el('p', null, `The model is ${stageText(shown)}…`), reasonOrProgress(shown)); }

function notes(shown) {
  const { reason, stage, revision, fit } = shown;
  return [!stage && !failedChange(shown) && reason, revision?.state === 'rolling_out' && `A change is rolling out. ${revision.waits ?? ''}`, ...fit?.warnings ?? [],
    ...fit?.context_advice?.split('\n') ?? []].filter(Boolean);
}

function summary({ usage = [], running, waiting, cache }, latest) {
  const used = (key) => usage.reduce((n, row) => n + (row[key] ?? 0), 0);
  return tiles([
    ['Requests', num(used('requests')), `${num(used('failed'))} failed`],
    ['Good requests', goodShare(used('good'), used('judged')), 'answered within the SLOs'],
    ['TTFT p50 / p95', summaryTTFT(latest), latest ? `of its last ${count(latest.requests, 'request')}` : 'no recent requests'],
    ['Requests running', num(running), `${num(waiting)} queued${cache ? `, KV cache ${percent(cache.kv_use)} full` : ''}`],
  ]);
}

function detailsCard(shown) {
  const { fit, copies, aliases, base, targets, context_length: context, runs_as: user } = shown;
  const spec = failedChange(shown) ? { ...shown.revision.previous, tenants: shown.spec.tenants } : shown.spec;
  const command = spec?.source ? fit?.command : spec?.command;
  return card('Details', facts([
    targets ? ['Patience', spec && (spec.patience ?? '5s')]
      : shown.remote ? ['URL', spec?.url] : ['Replicas', copies.map((copy) => `${copy.state}${copy.changes ? ` → ${copy.changes}` : ''} on ${copy.host}`).join('; ') || 'none: a request starts one'],
    ['Upstream name', spec?.upstream_name],
    ['Aliases', aliases?.join(', ')],
    ['Adapter of', base],
    ['Context', context && `${num(context)} tokens`],
    ['Engine', [fit?.engine, copies[0]?.version].filter(Boolean).join(' ')],
    ['Weights', fit?.weights_mib && mib(fit.weights_mib)],
    ['Source', spec?.source],
    ['Image', spec?.image],
    ['Command', command?.length && el('code', null, commandLine(command))],
    ['Runs as', user],
    ['Tenants', spec?.tenants?.join(', ')],
  ]));
}

function revisionsCard(shown, page) {
  const { history = [], fixed } = shown;
  const mayUndo = mayRun(page.store.self) && !fixed;
  const entries = history.map((entry, i) => el('li', null,
    el('div', { class: 'row' }, el('strong', null, `Revision ${entry.number}`), entry.serving && badge('running', 'serving'), badge(entry.state),
      mayUndo && !entry.serving && entry.state !== 'failed' && actionButton(shown, page, { action: `undo?to=${entry.number}`, text: `Undo to ${entry.number}`,
        warning: undoWarning })),
    el('small', null, [entry.created && clock(entry.created), entry.cause].filter(Boolean).join(' · ')),
    entry.changed?.map((name) => el('div', null, el('code', null, changeText(name, history[i - 1]?.spec, entry.spec)))),
    entry.failure && el('div', { class: 'fault twolines', title: entry.failure }, entry.failure)));
  return history.length > 0 && card('Revisions', el('ol', { class: 'holders revisions' }, entries.reverse()),
    fixed && el('small', null, 'This model is defined in the configuration file, and is changed there.'));
}

// changeText shows only the words of a list that differ. It leaves out the environment, which may hold credentials.
function changeText(name, older, newer) {
  const [before, after] = [older?.[name], newer[name]];
  if (!older || name === 'env' || before === after) return `${name} changed`;
  if (!Array.isArray(before ?? after)) return `${name}: ${[before, after].map((value) => JSON.stringify(value) ?? 'default').join(' → ')}`;
  const only = (sign, words = [], others = []) => words.filter((word) => !others.includes(word)).join(' ').replace(/^(?=.)/, ` ${sign} `);
  return `${name}:${only('−', before, after) + only('+', after, before) || ' changed'}`;
}

function transitionsCard({ transitions = [] }) {
  const why = (t) => [t.reason.replaceAll('_', ' '), t.for_model && ` for model ${t.for_model}`, t.for_task && ` for task ${t.for_task}`, t.detail && `: ${t.detail}`];
  return transitions.length > 0 && card('What its engines did', el('ol', { class: 'told' }, transitions.slice(-8).reverse().map((t) =>
    el('li', null, el('time', { datetime: t.at }, clock(t.at, true)), el('span', null, t.phase.replaceAll('_', ' '), ' · ', el('span', { class: 'dim' }, why(t)))))));
}
