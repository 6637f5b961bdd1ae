// The Chat tab, which shows the conversation of conversation.js.
import { Conversation } from './conversation.js';
import { el, fill } from './dom.js';
import { markdown } from './markdown.js';
import { breakdown, seconds, speed } from './modelrequests.js';
import { noModels } from './models.js';
import { call } from './net.js';
import { setFilters } from './place.js';
import { poll } from './poll.js';
import { redraw } from './redraw.js';
import { maySubmit } from './roles.js';
import { emptyState, options } from './widgets.js';
import { count, span } from './words.js';

export function chat(root, store, at) {
  if (!maySubmit(store.self)) {
    fill(root, emptyState('Your token is read-only', "To chat, sign in with a tenant's token."));
    return {};
  }
  const talk = store.conversation ??= new Conversation(`${store.self.how} ${store.self.id}`);
  talk.model = at.filters.model ?? talk.model;
  let models = null;
  let frame = 0;
  const turns = el('div', { class: 'turns', role: 'log', 'aria-label': 'Conversation', tabindex: 0 });
  const composer = composerFor(talk, () => { turns.scrollTop = turns.scrollHeight; });
  const settings = settingsFor(talk, composer.input);
  const poller = poll(3000, () => call('/v1/models', { headers: { 'Gpupool-View': 'manage' } }), ({ data }) => {
    const mayChat = (model) => (model.kind ?? 'chat') === 'chat';
    models = data.filter((model) => mayChat(model) && (!model.unlisted || model.id === talk.model));
    if (!models.some((model) => model.id === talk.model)) talk.model = (models.find((model) => model.state === 'awake') ?? models[0])?.id ?? '';
    redraw(settings.model, options(models.map((model) => [model.id, `${model.id} (${model.state})`])));
    if (settings.model.value !== talk.model) settings.model.value = talk.model;
    draw();
  });
  fill(at.tools, settings.model, settings.buttons);
  fill(root, poller.fault, el('div', { class: 'chat' }, settings.system, turns, composer.element));

  function draw() {
    frame = 0;
    const atEnd = turns.scrollHeight - turns.scrollTop - turns.clientHeight < 60;
    composer.element.hidden = settings.model.hidden = models?.length === 0;
    redraw(composer.button, talk.running ? 'Stop' : 'Send');
    redraw(turns, talk.turns.map((turn) => turnElement(turn, talk, models)),
      talk.turns.length === 0 && models && (models.length ? welcome(talk.model) : noModels(store.self, { elsewhere: true })));
    if (atEnd) turns.scrollTop = turns.scrollHeight;
  }

  talk.onChange = () => { frame ||= requestAnimationFrame(draw); };
  draw();
  composer.input.focus();
  return { close() {
    talk.onChange = null;
    poller.close();
  } };
}

function welcome(model) { return emptyState(`Ask ${model}`, 'The conversation stays in this browser tab. The server counts its tokens, and stores none of its text.'); }

function settingsFor(talk, input) {
  const model = el('select', { 'aria-label': 'Model to chat with', onchange: () => {
    talk.model = model.value;
    setFilters({ model: '' }); // Otherwise a reload would return to the model in the address.
    talk.changed();
  } });
  const system = el('textarea', { class: 'system', rows: 2, 'aria-label': 'System prompt', placeholder: 'System prompt', hidden: !talk.system,
    value: talk.system, oninput: () => { talk.system = system.value; } });
  return { model, system, buttons: [
    el('button', { onclick: () => {
      system.hidden = !system.hidden && !talk.system; // A prompt that is in force stays in sight.
      system.focus();
    } }, 'System prompt'),
    el('button', { 'data-key': 'newchat', onclick: () => {
      talk.restart();
      input.focus();
    } }, 'New chat'),
  ] };
}

function composerFor(talk, onSend) {
  const input = el('textarea', { rows: 2, 'aria-label': 'Message', placeholder: 'Enter sends. Shift+Enter adds a line.', value: talk.draft,
    oninput: () => { talk.draft = input.value; } });
  const button = el('button', { class: 'main', onclick: () => (talk.running ? talk.stop() : send()) });

  function send() {
    const question = input.value;
    if (talk.running || !talk.model || !question.trim()) return;
    input.value = talk.draft = '';
    onSend();
    talk.send(question);
  }

  function onKey(event) {
    if (event.key === 'Escape' && talk.running) {
      event.stopPropagation(); // The page would take the focus out of the field.
      talk.stop();
    } else if (event.key === 'Enter' && event.target === input && !event.shiftKey && !event.isComposing) {
      event.preventDefault();
      send();
    }
  }
  return { input, button, element: el('div', { class: 'compose', onkeydown: onKey }, input, button) };
}

function turnElement(turn, talk, models) {
  // An engine without a reasoning parser leaves the reasoning in the answer.
  const [, thought = '', answer] = turn.answer.match(/^(?:\s*<think>(.*?)(?:<\/think>|$))?(.*)$/s);
  const reasoning = (turn.reasoning + thought).trim();
  const streaming = turn.state === 'streaming';
  return el('div', { class: 'turn', 'aria-busy': String(streaming) },
    el('p', { class: 'question' }, el('span', { class: 'unseen' }, 'You: '), turn.question),
    el('b', { class: 'speaker' }, speaker(turn, models)),
    reasoning && el('details', null, el('summary', null, streaming && !answer ? 'Reasoning…' : 'Reasoning'), el('p', { class: 'dim' }, reasoning)),
    el('div', { class: 'answer' }, markdown(answer)),
    turn.error && el('p', { role: 'alert', class: 'fault banner' }, turn.error),
    el('div', { class: 'row afterword' }, el('span', { class: 'dim' }, statusText(turn, models)), turn.timing && timing(turn.timing, models),
      !talk.running && turn === talk.turns.at(-1) && el('button', { class: 'link', 'data-key': 'retry', onclick: () => talk.retry() }, 'Try again')));
}

// speaker names the model that has answered, and the selector that chose it.
function speaker({ model, answeredBy, timing: logged }, models) {
  const isSelector = logged?.selector || models?.find((m) => m.id === model)?.targets;
  const target = answeredBy ?? logged?.model;
  return isSelector && target ? `${target} (via ${model})` : model;
}

function statusText({ state, answer, reasoning, model }, models) {
  if (state === 'stopped') return 'Stopped.';
  if (state === 'cut') return 'The answer reached its token limit.';
  if (state === 'done' && !answer) return 'The answer was empty.';
  if (state !== 'streaming' || answer || reasoning) return null;
  const starting = models?.find((m) => m.id === model && m.state !== 'awake')?.copies.find((copy) => copy.starting_s);
  if (!starting) return 'Waiting for the first token…';
  return `The model is starting: ${span(starting.starting_s)}${starting.start_s ? ` of about ${span(starting.start_s)}` : ''}…`;
}

function timing(request, models) {
  const limit = models?.find((model) => model.id === request.model)?.context_length;
  const context = `context ${request.prompt_tokens + request.completion_tokens}${limit ? ` of ${limit}` : ''}`;
  const summary = `TTFT ${seconds(request.ttft_s)} · ${count(request.completion_tokens, 'token')} · ${seconds(request.total_s)} in all`;
  return el('details', { class: 'timing' }, el('summary', null, `${summary} · ${speed(request)} tokens/s · ${context}`), breakdown(request, request.total_s));
}
