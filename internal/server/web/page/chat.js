// @ts-check
// The Chat tab, which shows the conversation of conversation.js.
import { h } from './vendor/preact.js';
import { useLayoutEffect, useRef, useState } from './vendor/hooks.js';
import { ownerOf } from './chatstore.js';
import { turnsDrawer } from './chatturn.js';
import { Conversation } from './conversation.js';
import { options } from './forms.js';
import { noModels } from './models.js';
import { isFailing, listModels } from './modelstate.js';
import { setFilters } from './place.js';
import { maySubmit } from './roles.js';
import { emptyState } from './ui.js';
import { Slot, usePoll, useUpdate } from './view.js';

/** @param {ViewProps} props */
export function ChatPage(props) {
  return maySubmit(props.store.self) ? h(Chat, props)
    : emptyState('Your token is read-only', "To chat, sign in with a tenant's token.");
}

/** @param {ViewProps} props */
function Chat({ store, at }) {
  const talk = useConversation(store, at.filters.model);
  const [drawTurns] = useState(turnsDrawer);
  const [askedForSystem, setAskedForSystem] = useState(false);
  const turns = useRef(/** @type {HTMLDivElement | null} */ (null));
  const input = useRef(/** @type {HTMLTextAreaElement | null} */ (null));
  const system = useRef(/** @type {HTMLTextAreaElement | null} */ (null));
  const isFirstList = useRef(true);
  const poller = usePoll(talk.running && !talk.turns.at(-1)?.answer ? 1000 : 3000, async () => {
    const { data } = await listModels();
    const mayChoose = !talk.model || isFirstList.current && !at.filters.model && talk.turns.length === 0 && !talk.draft;
    isFirstList.current = false;
    return modelsToOffer(data, talk, mayChoose);
  });
  const models = poller.value;
  const isMissing = Boolean(talk.model && models && !models.some((model) => model.id === talk.model));
  const hasNone = models?.length === 0 && !talk.model;

  const box = turns.current;
  const wasAtEnd = !box || box.scrollHeight - box.scrollTop - box.clientHeight < 60;
  const jumpToEnd = () => turns.current?.scrollTo({ top: turns.current.scrollHeight });
  useLayoutEffect(() => { if (wasAtEnd) jumpToEnd(); });
  useLayoutEffect(() => { (askedForSystem ? system : input).current?.focus(); }, [askedForSystem]);

  function onSend() {
    jumpToEnd();
    poller.soon();
  }

  function startAnew() {
    talk.restart();
    input.current?.focus();
  }

  return [poller.fault, h('div', { class: 'chat' },
    h(Slot, { into: at.tools }, !hasNone && modelChoice(talk, models ?? [], isMissing),
      h('button', { onClick: () => setAskedForSystem(!askedForSystem) }, 'System prompt'),
      h('button', { 'data-key': 'newchat', onClick: startAnew }, 'New chat')),
    h('textarea', {
      class: 'system', rows: 2, 'aria-label': 'System prompt', placeholder: 'System prompt', ref: system, value: talk.system,
      hidden: !askedForSystem && !talk.system, // A prompt that is in force stays in sight.
      onFocus: () => setAskedForSystem(true),
      onInput: (/** @type {{currentTarget: HTMLTextAreaElement}} */ { currentTarget }) => talk.type('system', currentTarget.value),
    }),
    h('div', { class: 'turns', role: 'log', 'aria-label': 'Conversation', tabIndex: 0, ref: turns },
      drawTurns(talk, models ?? [], !isMissing),
      talk.turns.length === 0 && models && (models.length ? !isMissing && welcome(talk.model) : noModels(store.self, { elsewhere: true }))),
    h('p', { role: 'status', class: 'note', hidden: !isMissing },
      isMissing && `Model ${talk.model} is not available: it was removed, does not chat, or is not open to you. Choose another to go on.`),
    composer(talk, input, { hidden: hasNone, isMissing, onSend }))];
}

/**
 * useConversation draws the component again when the conversation changes, at most once in a frame.
 * @param {Store} store
 * @param {string} [model] The one that the address names.
 */
function useConversation(store, model) {
  const update = useUpdate();
  const [talk] = useState(() => {
    /** @type {Conversation} */
    const kept = store.conversation ??= new Conversation(ownerOf(store.self));
    kept.model = model ?? kept.model;
    return kept;
  });
  useLayoutEffect(() => {
    let frame = 0;
    talk.onChange = () => {
      frame ||= requestAnimationFrame(() => {
        frame = 0;
        update();
      });
    };
    return () => {
      talk.onChange = null;
      cancelAnimationFrame(frame);
    };
  }, []);
  return talk;
}

/**
 * modelsToOffer also settles the conversation's model. Once one is named or shown, only the user changes it, because the next
 * message takes the whole conversation along.
 * @param {Api<'Model'>[]} all
 * @param {Conversation} talk
 * @param {boolean} mayChoose
 */
function modelsToOffer(all, talk, mayChoose) {
  talk.model = all.find((model) => model.aliases?.includes(talk.model))?.id ?? talk.model;
  const models = all.filter((model) => (model.kind ?? 'chat') === 'chat' && (!model.unlisted || model.id === talk.model));
  if (mayChoose && !models.some((model) => model.id === talk.model)) {
    const here = models.filter((model) => !model.remote && !model.choices?.some((choice) => choice.remote)); // No prompt leaves unasked.
    talk.model = (here.find((model) => model.state === 'awake') ?? here[0] ?? models[0])?.id ?? '';
  }
  return models;
}

/** @param {string} model */
function welcome(model) {
  return emptyState(`Ask ${model}`, 'The conversation stays in this browser tab. The server counts its tokens, and stores none of its text.');
}

/** @param {Conversation} talk @param {Api<'Model'>[]} models @param {boolean} isMissing */
function modelChoice(talk, models, isMissing) {
  function onChange(/** @type {{currentTarget: HTMLSelectElement}} */ { currentTarget }) {
    talk.model = currentTarget.value;
    setFilters({ model: '' }); // Otherwise a reload would return to the model in the address.
    talk.changed();
  }
  const stateOf = (/** @type {Api<'Model'>} */ model) => (model.remote ? 'remote' : isFailing(model) ? 'failing' : model.state);
  return h('select', { 'aria-label': 'Model to chat with', value: talk.model, onChange }, options([
    ...isMissing ? [[talk.model, `${talk.model} (not available)`]] : [],
    ...models.map((model) => [model.id, `${model.id} (${stateOf(model)})`]),
  ]));
}

/**
 * composer has a button of its own for Stop, so that a second click on Send stops nothing.
 * @param {Conversation} talk
 * @param {{current: HTMLTextAreaElement | null}} input
 * @param {{hidden: boolean, isMissing: boolean, onSend: () => void}} state
 */
function composer(talk, input, { hidden, isMissing, onSend }) {
  function send() {
    const question = talk.draft;
    if (talk.running || !talk.model || isMissing || !question.trim() || !input.current) return;
    input.current.value = talk.draft = ''; // The next key may come before the next frame.
    input.current.focus();
    talk.send(question);
    onSend();
  }

  function stop() {
    talk.stop();
    input.current?.focus();
  }

  function onKeyDown(/** @type {KeyboardEvent} */ event) {
    if (event.key === 'Escape' && talk.running) {
      event.stopPropagation(); // The page would take the focus out of the field.
      talk.stop();
    } else if (event.key === 'Enter' && event.target === input.current && !event.shiftKey && !event.isComposing) {
      event.preventDefault();
      send();
    }
  }

  return h('div', { class: 'compose', hidden, onKeyDown },
    h('textarea', {
      rows: 2, 'aria-label': 'Message', placeholder: 'Enter sends. Shift+Enter adds a line.', ref: input, value: talk.draft,
      onInput: (/** @type {{currentTarget: HTMLTextAreaElement}} */ { currentTarget }) => talk.type('draft', currentTarget.value),
    }),
    h('button', { 'data-key': 'stop', hidden: !talk.running, onClick: stop }, 'Stop'),
    h('button', { class: 'main', disabled: Boolean(talk.running) || isMissing, onClick: send }, 'Send'));
}
