// A chat with one model. It calls the public endpoint with the user's own token, so their rights and limits
// apply. The conversation exists only in this view's memory.
import { el, fill } from './dom.js';
import { call, idempotencyKey, open } from './net.js';
import { breakdown, seconds } from './modelrequests.js';
import { count } from './words.js';

// modelChat returns the chat's element, and functions to list the models, to open it for one, and to end its stream.
export function modelChat() {
  let messages = [];
  let running = null; // the AbortController of the answer that is streaming
  const model = el('select', { 'aria-label': 'Model to chat with' });
  const input = el('textarea', { rows: 2, 'aria-label': 'Message', placeholder: 'Enter sends. Shift+Enter adds a line.', onkeydown: sendOnEnter });
  const button = el('button', { class: 'main', onclick: () => (running ? stop() : send()) }, 'Send');
  const log = el('div', { class: 'turns', role: 'log', 'aria-label': 'Conversation', tabindex: 0 });
  const element = el('details', { class: 'card chat', onkeydown: stopOnEscape },
    el('summary', null, 'Try a model'),
    el('div', { class: 'row' }, model, el('button', { onclick: reset }, 'New chat'), el('small', { class: 'dim' }, 'The conversation is not stored.')),
    log, el('div', { class: 'compose' }, input, button));

  function stop() { running?.abort(); }

  function reset() {
    stop();
    messages = [];
    log.replaceChildren();
    input.focus();
  }

  function sendOnEnter(event) {
    if (event.key !== 'Enter' || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    send();
  }

  function stopOnEscape(event) {
    if (event.key !== 'Escape' || !running) return;
    event.stopPropagation(); // The page would take the focus out of the field.
    stop();
  }

  async function send() {
    if (running || !input.value.trim()) return;
    const conversation = messages; // A new chat may replace them during the answer.
    const question = { role: 'user', content: input.value };
    input.value = '';
    running = new AbortController();
    button.textContent = 'Stop';
    const content = await takeTurn(log, model.value, [...conversation, question], running.signal);
    // Many chat templates insist on alternating roles, so an unanswered question goes back into the field.
    if (content) conversation.push(question, { role: 'assistant', content });
    else input.value ||= question.content;
    running = null;
    button.textContent = 'Send';
  }

  function setModels(names) {
    const chosen = model.value;
    fill(model, names.map((name) => el('option', { value: name, selected: name === chosen }, name)));
  }

  function openFor(name) {
    model.value = name;
    element.open = true;
    input.focus();
  }

  return { element, setModels, openFor, stop };
}

// takeTurn shows the last message and streams its answer into the log. It returns the text that arrived.
async function takeTurn(log, model, messages, signal) {
  const id = idempotencyKey();
  const reasoning = el('p', { class: 'dim' });
  const answer = el('p', { class: 'answer' });
  const status = el('p', { class: 'dim' }, 'Waiting for the first token…');
  const turn = el('div', { class: 'turn', 'aria-busy': 'true' }, el('b', null, model), reasoning, answer, status);
  log.append(el('div', { class: 'turn mine' }, el('b', null, 'You'), el('p', null, messages.at(-1).content)), turn);
  log.scrollTop = log.scrollHeight;
  try {
    for await (const { delta, finish_reason: finish } of choices({ model, messages, stream: true }, id, signal)) {
      following(log, () => {
        reasoning.append(delta?.reasoning_content ?? delta?.reasoning ?? '');
        answer.append(delta?.content ?? '');
        status.textContent = finish === 'length' ? 'The answer reached its token limit.' : '';
      });
    }
    if (!answer.textContent) status.textContent = 'The answer was empty.';
  } catch (error) {
    following(log, () => fill(status, signal.aborted ? 'Stopped.' : el('span', { role: 'alert', class: 'fault' }, error.message)));
  }
  turn.removeAttribute('aria-busy');
  loggedRequest(id).then((request) => request && following(log, () => turn.append(timing(request))));
  return answer.textContent;
}

// following makes a change, and keeps the log's end in view unless the user has scrolled up.
function following(log, change) {
  const atEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40;
  change();
  if (atEnd) log.scrollTop = log.scrollHeight;
}

// choices yields the first choice of each event of a chat completion.
async function* choices(body, id, signal) {
  const response = await open('/v1/chat/completions', { method: 'POST', body, signal, headers: { 'X-Request-Id': id } });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  let complete = false;
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop();
    for (const data of lines.filter((line) => line.startsWith('data:')).map((line) => line.slice(5).trim())) {
      const event = data === '[DONE]' ? {} : JSON.parse(data);
      if (event.error) throw new Error(event.error.message ?? event.error);
      const choice = event.choices?.[0];
      complete ||= data === '[DONE]' || Boolean(choice?.finish_reason);
      if (choice) yield choice;
    }
  }
  if (!complete) throw new Error('The response ended before the answer was complete.');
}

// loggedRequest returns the server's record of a request. A stopped request is logged a moment later, and one that a
// rate limit refused never is.
async function loggedRequest(id) {
  for (const delay of [0, 250, 1000, 4000, 16000]) {
    await new Promise((resolve) => { setTimeout(resolve, delay); });
    const activity = await call('/v1/model-activity?minutes=1').catch(() => ({}));
    const request = activity.requests?.find((r) => r.id === id);
    if (request) return request;
  }
  return null;
}

function timing(request) {
  const summary = `TTFT ${seconds(request.ttft_s)} · ${count(request.completion_tokens, 'token')} · ${seconds(request.total_s)} in all`;
  return el('div', { class: 'timing' }, el('small', { class: 'dim' }, summary), breakdown(request, request.total_s));
}
