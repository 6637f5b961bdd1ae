// A model's state, and the buttons that change it.
import { sure } from './dialog.js';
import { el, link } from './dom.js';
import { call } from './net.js';
import { address, go } from './place.js';
import { mayRun, maySubmit } from './roles.js';
import { badge } from './widgets.js';
import { span } from './words.js';

// The browser would remove the names . and .. from a path, so the API takes them after a space.
export function modelPath(name) { return `/v1/models/${encodeURIComponent(name.replace(/^(?=\.\.?$)/, ' '))}`; }

const stages = {
  preparing_files: ['preparing', 'preparing its files'],
  waiting_for_gpus: ['waiting', 'waiting for a GPU'],
  making_room: ['making room', 'waiting while gpupool makes room on a GPU'],
  starting: ['starting', 'starting'],
  waking: ['waking', 'waking'],
  reloading_weights: ['loading', 'waking, and loading its weights from disk'],
};

// stageText completes "The model is", for one that is on its way to being awake.
export function stageText({ stage, copies }) {
  const start = stage === 'starting' && copies.find((copy) => copy.starting_s);
  return stages[stage][1] + (start ? `: ${span(start.starting_s)}${start.start_s > start.starting_s ? ` of about ${span(start.start_s)}` : ''}` : '');
}

// failedChange is true if the revision before it serves.
export function failedChange({ revision }) { return revision?.state === 'failed' && Boolean(revision.previous); }

export function modelState(model) {
  const text = stages[model.stage]?.[0] ?? (model.loading ? 'loading' : model.unloading ? 'unloading' : model.state);
  const staysAwake = Boolean(model.spec?.pinned || model.spec?.min_copies);
  return [
    badge(model.state, text),
    model.remote && [' ', el('small', { class: 'dim', title: 'A server elsewhere answers for it' }, 'remote')],
    staysAwake && [' ', el('small', { class: 'dim', title: 'It always stays awake' }, 'pinned')],
    model.revision?.state === 'failed' && [' ', badge('failed', 'change failed')],
  ];
}

// actionButton posts an action, after a question if it has a warning. The page has the element for the server's refusal,
// and a function to reload.
export function actionButton(model, page, { action, key = action, text, warning, disabled }) {
  return el('button', { 'data-key': `${key}-${model.id}`, disabled, onclick: async () => {
    if (warning && !await sure(`${text}: ${model.id}`, warning, text)) return;
    page.refusal.textContent = '';
    try {
      await call(`${modelPath(model.id)}/${action}`, { method: 'POST' });
    } catch (error) {
      page.refusal.textContent = error.message;
      page.refusal.scrollIntoView({ block: 'nearest' });
    }
    page.reload();
  } }, text);
}

export function modelButtons(model, page) {
  const unloaded = model.state === 'cold' && model.copies.length === 0;
  const mayChat = (model.kind ?? 'chat') === 'chat';
  return [
    mayChat && maySubmit(page.store.self) && link(address('/chat', { model: model.id }), { class: 'button', 'data-key': `chat-${model.id}` }, 'Chat'),
    mayRun(page.store.self) && [
      actionButton(model, page, { action: `load?retry=${!failedChange(model)}`, key: 'load', text: 'Load', disabled: model.state === 'awake' || model.loading }),
      actionButton(model, page, { action: 'unload', text: 'Unload', disabled: Boolean(model.base || model.targets || model.remote) || unloaded || model.unloading,
        warning: 'Its running requests finish. The next request waits for a cold start.' }),
    ],
  ];
}

// removeButton is for a model's own page, which it leaves once the model is gone.
export function removeButton(model, page) {
  return mayRun(page.store.self) && !model.fixed && el('button', { class: 'danger', 'data-key': 'removemodel', onclick: async () => {
    if (!await sure(`Remove ${model.id}`, 'Requests for it then fail, and its settings are lost. Its files stay.', 'Remove it', { danger: true })) return;
    try {
      await call(modelPath(model.id), { method: 'DELETE' });
      go('/models');
    } catch (error) {
      page.refusal.textContent = error.message;
    }
  } }, 'Remove');
}
