// @ts-check
// Sends the forms of models, so that nobody's change is overwritten, and shows what the server has replied.
import { h } from './vendor/preact.js';
import { failureText, modelPath } from './modelstate.js';
import { call } from './net.js';
import { modelAddress } from './place.js';
import { link } from './ui.js';

/** @typedef {import('./forms.js').Submission} Submission */
/** @typedef {Partial<Api<'ModelSpec'>>} Settings */
/** @typedef {(reply: Api<'Model'>) => void} Saved */

const fieldsByFlag = {
  '--gpus': '“GPUs”',
  '--fp8': '“FP8”',
  '--upstream-name': '“Name at the remote”',
  '--param cache_salt=shared': '“Prefix cache: Shared”',
  '--unset secret': '“No key”',
  '--secret': '“Key”',
};

/**
 * inFieldNames puts the forms' fields in the place of the flags that the server's advice names. Whole commands stay as they are.
 * @param {Fault} error
 * @returns {never}
 */
function inFieldNames(error) {
  let [advice, ...commands] = error.message.split('gpupool ');
  for (const [flag, label] of Object.entries(fieldsByFlag)) advice = advice.replace(new RegExp(`${flag}(?![\\w-])`, 'g'), label);
  error.message = [advice, ...commands].join('gpupool ');
  throw error;
}

/**
 * addModel is refused if the name is taken.
 * @param {Api<'ModelSpec'>} body
 * @param {Submission} submission
 * @returns {Promise<Api<'Model'>>}
 */
export function addModel(body, { headers }) {
  return call('/v1/models?only_new=true', { method: 'PUT', body, headers }).catch(inFieldNames);
}

/**
 * changeModel sends those of the settings that the user has edited, with what the form saw of them.
 * @param {Api<'Model'>} model
 * @param {Settings} settings
 * @param {Submission} submission
 * @returns {Promise<Api<'Model'>>}
 */
export async function changeModel(model, settings, { patch }) {
  const { expected, ...changed } = patch(model.definition ?? {}, settings);
  /** @type {Api<'ModelUpdate'>} */
  const body = { fields: Object.keys(changed), spec: { ...changed, name: model.id }, expected };
  return body.fields?.length ? call(`${modelPath(model.id)}/update`, { method: 'POST', body }).catch(inFieldNames) : model;
}

/**
 * addedNote has the reply's warnings, some of which the server gives only once, and says if the model has failed since.
 * @param {Api<'Model'>} reply
 * @param {Api<'Model'>[]} existing
 */
export function addedNote({ id, fit, remote, targets }, existing) {
  const failed = existing.find((model) => model.id === id && model.failing);
  return h('div', { class: 'card saved', role: 'status' },
    h('p', null, 'Added ', link(modelAddress(id), null, id), '. ', (remote || targets) && fit?.summary),
    failed && h('p', { class: 'fault' }, failureText(failed)),
    fit?.warnings?.map((warning) => h('p', { class: 'note' }, warning)));
}
