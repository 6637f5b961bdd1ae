// @ts-check
// The buttons that change a model's state.
import { h } from './vendor/preact.js';
import { useLayoutEffect, useRef, useState } from './vendor/hooks.js';
import { sure } from './dialogs.js';
import { failedChange, modelPath } from './modelstate.js';
import { call } from './net.js';
import { address, go } from './place.js';
import { mayRun, maySubmit } from './roles.js';
import { link } from './ui.js';

/**
 * @typedef {object} Actions
 * @property {Api<'Self'>} self
 * @property {(path: string, method: string) => Promise<boolean>} send It reports whether the server has agreed.
 * @property {Content} refusal
 */

/**
 * useActions gives a page's buttons one place for the server's refusal.
 * @param {Api<'Self'>} self
 * @param {() => void} reload
 * @returns {Actions}
 */
export function useActions(self, reload) {
  const [refusal, setRefusal] = useState('');
  const banner = useRef(/** @type {HTMLParagraphElement | null} */ (null));
  useLayoutEffect(() => { if (refusal) banner.current?.scrollIntoView({ block: 'nearest' }); }, [refusal]);
  return {
    self,
    refusal: h('p', { role: 'alert', class: 'fault banner', ref: banner }, refusal),
    async send(path, method) {
      setRefusal('');
      const why = await call(path, { method }).then(() => '', (error) => error.message);
      setRefusal(why);
      if (why || method !== 'DELETE') reload();
      return !why;
    },
  };
}

/**
 * actionButton posts an action, after a question if it has a warning.
 * @param {Api<'Model'>} model
 * @param {Actions} actions
 * @param {{action: string, key?: string, text: string, warning?: string, disabled?: boolean}} what
 */
export function actionButton(model, actions, { action, key = action, text, warning, disabled }) {
  async function onClick() {
    if (!warning || await sure(`${text}: ${model.id}`, warning, text)) actions.send(`${modelPath(model.id)}/${action}`, 'POST');
  }
  return h('button', { 'data-key': `${key}-${model.id}`, disabled, onClick }, text);
}

/** @param {Api<'Model'>} model @param {Actions} actions */
export function modelButtons(model, actions) {
  const unloaded = model.state === 'cold' && model.copies.length === 0;
  const mayChat = (model.kind ?? 'chat') === 'chat' && maySubmit(actions.self);
  return [
    mayChat && link(address('/chat', { model: model.id }), { class: 'button', 'data-key': `chat-${model.id}` }, 'Chat'),
    mayRun(actions.self) && [
      actionButton(model, actions, {
        action: `load?retry=${!failedChange(model)}`, key: 'load', text: 'Load', disabled: model.state === 'awake' || model.loading,
      }),
      actionButton(model, actions, {
        action: 'unload', text: 'Unload', disabled: Boolean(model.base || model.targets || model.remote) || unloaded || model.unloading,
        warning: 'Its running requests finish. The next request waits for a cold start.',
      }),
    ],
  ];
}

/**
 * removeButton is for a model's own page, which it leaves once the model is gone.
 * @param {Api<'Model'>} model
 * @param {Actions} actions
 */
export function removeButton(model, actions) {
  const stays = model.targets ? 'Its targets stay.' : model.remote ? 'The secret with its key stays.' : 'Its files stay.';
  async function onClick() {
    const warning = `Requests for it then fail, and its settings are lost. ${stays}`;
    if (!await sure(`Remove ${model.id}`, warning, 'Remove it', { danger: true })) return;
    if (await actions.send(modelPath(model.id), 'DELETE')) go('/models');
  }
  return mayRun(actions.self) && !model.fixed && h('button', { class: 'danger', 'data-key': 'removemodel', onClick }, 'Remove');
}
