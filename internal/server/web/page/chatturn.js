// @ts-check
// One question of the chat with its answer.
import { h } from './vendor/preact.js';
import { splitThought } from './conversation.js';
import { markdown } from './markdown.js';
import { breakdown, seconds, speed } from './modelrequests.js';
import { isFailing, stageText } from './modelstate.js';
import { modelAddress } from './place.js';
import { link } from './ui.js';
import { count } from './words.js';

/** @typedef {import('./conversation.js').Turn} Turn */

/**
 * turnsDrawer returns a function that draws a conversation's turns. It draws an earlier turn only once, since Preact passes over
 * an element that it has seen. Otherwise each token would cost as much as the whole conversation.
 */
export function turnsDrawer() {
  /** @type {WeakMap<Turn, {element: Content, knewModels: boolean}>} */
  const drawn = new WeakMap();
  /** @type {(talk: import('./conversation.js').Conversation, models: Api<'Model'>[], mayRetry: boolean) => Content} */
  return (talk, models, mayRetry) => talk.turns.map((turn, i) => {
    if (i === talk.turns.length - 1) {
      return turnElement(turn, models, !talk.running
        && h('button', { class: 'link', 'data-key': 'retry', disabled: !mayRetry, onClick: () => talk.retry() }, 'Try again'));
    }
    const knewModels = models.length > 0;
    if (drawn.get(turn)?.knewModels !== knewModels) drawn.set(turn, { element: turnElement(turn, models, false), knewModels });
    return drawn.get(turn)?.element;
  });
}

/** @param {Turn} turn @param {Api<'Model'>[]} models @param {Content} retry */
function turnElement(turn, models, retry) {
  const { thought, answer } = splitThought(turn.answer);
  const reasoning = (turn.reasoning + thought).trim();
  const streaming = turn.state === 'streaming';
  return h('div', { class: 'turn', 'aria-busy': streaming ? 'true' : 'false' },
    h('p', { class: 'question' }, h('span', { class: 'unseen' }, 'You: '), turn.question),
    h('b', { class: 'speaker' }, speaker(turn, models)),
    turn.timing?.why_target && h('small', { class: 'why' }, turn.timing.why_target),
    reasoning && h('details', null,
      h('summary', null, streaming && !answer ? 'Reasoning…' : 'Reasoning'), h('p', { class: 'dim' }, reasoning)),
    h('div', { class: 'answer' }, markdown(answer)),
    turn.replaced && h('details', null,
      h('summary', null, 'Previous answer'), h('div', { class: 'answer' }, markdown(splitThought(turn.replaced).answer))),
    turn.error && h('p', { role: 'alert', class: 'fault banner' }, turn.error, ' ', pageLink(turn.timing?.model || turn.model)),
    h('div', { class: 'row afterword' }, h('span', { class: 'dim' }, status(turn, models)),
      turn.timing && turn.state !== 'failed' && timing(turn.timing, models), retry));
}

/** @param {string} model */
function pageLink(model) { return link(modelAddress(model), null, `Open the page of ${model}`); }

/**
 * speaker names the model that has answered, and the selector that chose it.
 * @param {Turn} turn
 * @param {Api<'Model'>[]} models
 */
function speaker({ model, answeredBy, timing: logged }, models) {
  const isSelector = logged?.selector || models.find((m) => m.id === model)?.targets;
  const target = answeredBy ?? (logged?.selector && logged.model); // A refusal's record has no target.
  return isSelector && target ? `${target} (via ${model})` : model;
}

/** @param {Turn} turn @param {Api<'Model'>[]} models */
function status({ state, answer, reasoning, model }, models) {
  if (state === 'stopped') return 'Stopped.';
  if (state === 'cut') return 'The answer reached its token limit.';
  if (state === 'done' && !answer) return 'The answer was empty.';
  if (state !== 'streaming' || answer || reasoning) return null;
  const { targets, split } = models.find((m) => m.id === model) ?? {};
  const names = [model, ...targets ?? [], ...Object.keys(split ?? {})];
  const isAwaited = (/** @type {Api<'Model'>} */ m) =>
    m.id === model || m.waiting > 0 && [m.id, ...m.aliases ?? []].some((name) => names.includes(name));
  const waited = models.find((m) => isAwaited(m) && !m.remote && (m.stage || isFailing(m)));
  if (!waited) return 'Waiting for the first token…';
  const subject = waited.id === model ? 'The model' : `Model ${waited.id}`;
  if (!isFailing(waited)) return `${subject} is ${stageText(waited)}…`;
  return [`${subject} has failed to start, and is tried again: ${waited.reason}. `, pageLink(waited.id)];
}

/** @param {Api<'ModelRequest'>} request @param {Api<'Model'>[]} models */
function timing(request, models) {
  const limit = models.find((model) => model.id === request.model)?.context_length;
  const context = `context ${request.prompt_tokens + request.completion_tokens}${limit ? ` of ${limit}` : ''}`;
  const summary = `TTFT ${seconds(request.ttft_s)} · ${count(request.completion_tokens, 'token')} · ${seconds(request.total_s)} in all`;
  return h('details', { class: 'timing' },
    h('summary', null, `${summary} · ${speed(request)} tokens/s · ${context}`), breakdown(request, request.total_s));
}
