// @ts-check
// A model's state in words, and where the API has the model.
import { h } from './vendor/preact.js';
import { call } from './net.js';
import { badge, meter } from './ui.js';
import { mib, span } from './words.js';

/**
 * modelPath puts a space before the names . and .., which the browser would remove from a path.
 * @param {string} name
 */
export function modelPath(name) { return `/v1/models/${encodeURIComponent(name.replace(/^(?=\.\.?$)/, ' '))}`; }

/** @returns {Promise<Api<'ModelList'>>} */
export function listModels() { return call('/v1/models', { headers: { 'Gpupool-View': 'manage' } }); }

const stages = {
  preparing_files: ['preparing', 'preparing its files'],
  waiting_for_gpus: ['waiting', 'waiting for a GPU'],
  making_room: ['making room', 'waiting while gpupool makes room on a GPU'],
  starting: ['starting', 'starting'],
  waking: ['waking', 'waking'],
  reloading_weights: ['loading', 'waking, and loading its weights from disk'],
};

/**
 * stageText completes "The model is", for one that is on its way to being awake.
 * @param {Api<'Model'>} model
 */
export function stageText({ stage, copies }) {
  if (!stage) return '';
  const { starting_s: spent, start_s: expected = 0 } = stage === 'starting' && copies.find((copy) => copy.starting_s) || {};
  return stages[stage][1] + (spent ? `: ${span(spent)}${expected > spent ? ` of about ${span(expected)}` : ''}` : '');
}

/**
 * failedChange is true if the revision before it serves.
 * @param {Api<'Model'>} model
 */
export function failedChange({ revision }) { return revision?.state === 'failed' && Boolean(revision.previous); }

/**
 * isFailing is false if only a change has failed, since requests are then answered.
 * @param {Api<'Model'>} model
 */
export function isFailing(model) { return Boolean(model.failing) && !failedChange(model); }

/** @param {Api<'Model'>} model */
export function failureText({ remote, reason }) {
  return `${remote ? 'Its last request has failed' : 'It has failed to start'}${reason ? `: ${reason}` : '.'}`;
}

/** @param {Api<'Model'>} model */
function stateWord(model) {
  if (isFailing(model)) return 'failing';
  if (model.stage) return stages[model.stage][0];
  return model.loading && 'loading' || model.unloading && 'unloading' || model.state;
}

/** @param {Api<'Model'>} model */
export function modelState(model) {
  const staysAwake = Boolean(model.spec?.pinned || model.spec?.min_copies);
  return [
    badge(isFailing(model) ? 'failed' : model.state, stateWord(model)),
    model.remote && [' ', h('small', { title: 'A server elsewhere answers for it' }, 'remote')],
    staysAwake && [' ', h('small', { title: 'It always stays awake' }, 'pinned')],
    model.revision?.state === 'failed' && [' ', badge('failed', 'change failed')],
  ];
}

/**
 * reasonOrProgress draws a download as a bar. Without the model's spec, a caller's reason only repeats its stage.
 * @param {Api<'Model'>} model
 * @param {string} [kind] The class of the reason.
 */
export function reasonOrProgress({ reason, stage, download, spec }, kind) {
  if (download) return meter(download.done_mib / download.total_mib, `${mib(download.done_mib)} of ${mib(download.total_mib)} downloaded`);
  return reason && (spec || !stage) && h('small', { class: kind }, reason);
}
