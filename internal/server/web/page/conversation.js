// @ts-check
// A conversation with the models. It outlives the Chat view, so an answer keeps arriving while another view is shown. It
// is kept by chatstore.js, and calls the public endpoint with the user's own rights.
import { loadChat, saveChat } from './chatstore.js';
import { call, idempotencyKey, open } from './net.js';
import { address } from './place.js';

/**
 * @typedef {object} Turn Once it has ended it is never modified, but replaced.
 * @property {string} question
 * @property {string} model
 * @property {string} [answeredBy] The model that the response names, which for a selector is one of its targets.
 * @property {string} answer
 * @property {string} reasoning
 * @property {'streaming' | 'done' | 'cut' | 'stopped' | 'failed'} state
 * @property {string} [error]
 * @property {Api<'ModelRequest'> | null} [timing]
 * @property {Turn} [previous] The first try, while a second one streams.
 * @property {string} [replaced] The first try's answer, if the second was stopped.
 */

/**
 * splitThought separates the reasoning that an engine without a reasoning parser leaves in the answer.
 * @param {string} text
 */
export function splitThought(text) {
  const [, thought = '', answer = ''] = text.match(/^(?:\s*<think>(.*?)(?:<\/think>\s*|$))?(.*)$/s) ?? [];
  return { thought, answer };
}

/**
 * settled returns what stays of a turn that has ended. A second try that fails, or has no answer, leaves the first one's.
 * @param {Turn} ended
 * @returns {Turn}
 */
function settled({ previous, ...turn }) {
  if (!previous) return turn;
  if (turn.state === 'failed' || !splitThought(turn.answer).answer) return { ...previous, error: turn.error && `The new try failed: ${turn.error}` };
  return turn.state === 'stopped' ? { ...turn, replaced: previous.answer } : turn;
}

export class Conversation {
  /** @type {Turn[]} */
  turns = [];
  model = '';
  system = '';
  draft = '';
  /** @type {AbortController | null} That of the answer that is streaming. */
  running = null;
  /** @type {(() => void) | null} */
  onChange = null;
  listeners = new AbortController();
  leaving = false; // The browser reports the end of its requests as a network error.

  /** @param {string} owner */
  constructor(owner) {
    this.owner = owner;
    this.restore();
    for (const name of ['beforeunload', 'pagehide']) addEventListener(name, () => { this.leaving = true; }, { signal: this.listeners.signal });
    addEventListener('pagehide', () => this.save(), { signal: this.listeners.signal });
  }

  restore() {
    Object.assign(this, loadChat(this.owner));
    this.turns = this.turns.map((turn) => (turn.state === 'streaming' ? settled({ ...turn, state: 'stopped' }) : turn)); // A reload ended it.
    this.onChange?.();
  }

  save() {
    const { turns, model, system, draft } = this;
    if (!this.listeners.signal.aborted) saveChat(this.owner, { turns, model, system, draft });
  }

  /** @param {'draft' | 'system'} field @param {string} text */
  type(field, text) {
    this[field] = text;
    this.save();
  }

  changed() {
    this.save();
    this.onChange?.();
  }

  stop() { this.running?.abort(); }

  restart() {
    this.stop();
    this.turns = [];
    this.changed();
  }

  // close saves for the last time.
  close() {
    this.save();
    this.listeners.abort();
    this.stop();
  }

  retry() {
    const last = this.turns.pop();
    if (last) this.send(last.question, last.answer ? last : undefined);
  }

  /** @param {string} question @param {Turn} [previous] */
  async send(question, previous) {
    // Many chat templates insist on alternating roles, so questions without an answer are left out.
    const earlier = this.turns.map((turn) => [turn.question, splitThought(turn.answer).answer]).filter(([, answer]) => answer)
      .flatMap(([asked, answer]) => [{ role: 'user', content: asked }, { role: 'assistant', content: answer }]);
    const messages = [...this.system.trim() ? [{ role: 'system', content: this.system }] : [], ...earlier, { role: 'user', content: question }];
    /** @type {Turn} */
    const turn = { question, model: this.model, answer: '', reasoning: '', state: 'streaming', previous };
    const id = idempotencyKey();
    this.leaving = false;
    this.turns.push(turn);
    this.running = new AbortController();
    this.changed();
    try {
      let cut = false;
      for await (const { model, delta, finish_reason: finish } of choices({ model: turn.model, messages, stream: true }, id, this.running.signal)) {
        turn.answeredBy ??= model;
        turn.reasoning += delta?.reasoning_content ?? delta?.reasoning ?? '';
        turn.answer += delta?.content ?? '';
        cut ||= finish === 'length';
        this.onChange?.();
      }
      turn.state = cut ? 'cut' : 'done';
    } catch (error) {
      const why = error instanceof TypeError ? 'The connection to the server was lost.' : /** @type {Error} */ (error).message;
      Object.assign(turn, this.running.signal.aborted || this.leaving ? { state: 'stopped' } : { state: 'failed', error: why });
    }
    this.running = null;
    const kept = settled(turn);
    this.replace(turn, kept);
    const isOfFirstTry = kept.timing || previous && kept.error;
    if (isOfFirstTry || !this.turns.includes(kept) || this.listeners.signal.aborted) return;
    const timing = await loggedRequest(id);
    if (this.turns.includes(kept)) this.replace(kept, { ...kept, timing });
  }

  /** @param {Turn} turn @param {Turn} next */
  replace(turn, next) {
    this.turns = this.turns.map((other) => (other === turn ? next : other));
    this.changed();
  }
}

/**
 * choices yields the first choice of each event of a chat completion, with the event's model.
 * @param {object} body
 * @param {string} id
 * @param {AbortSignal} signal
 */
async function* choices(body, id, signal) {
  const headers = { 'X-Request-Id': id, 'Gpupool-Test': '1' };
  const response = await open('/v1/chat/completions', { method: 'POST', body, signal, relayed: true, headers });
  if (!response.body) throw new Error('The response was empty.');
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  let complete = false;
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop() ?? '';
    for (const data of lines.filter((line) => line.startsWith('data:')).map((line) => line.slice(5).trim())) {
      const event = data === '[DONE]' ? {} : JSON.parse(data);
      if (event.error) throw new Error(event.error.message ?? event.error);
      const choice = event.choices?.[0];
      complete ||= data === '[DONE]' || Boolean(choice?.finish_reason);
      if (choice) yield { ...choice, model: event.model };
    }
  }
  if (!complete) throw new Error('The response ended before the answer was complete.');
}

/**
 * loggedRequest returns the server's record of a request. A stopped request is logged a moment later.
 * @param {string} id
 * @returns {Promise<Api<'ModelRequest'> | null>}
 */
async function loggedRequest(id) {
  for (const delay of [0, 250, 1000, 4000, 16000]) {
    await new Promise((resolve) => { setTimeout(resolve, delay); });
    const { requests } = await call(address('/v1/model-activity', { minutes: 1, id })).catch(() => ({}));
    if (requests) return requests[0];
  }
  return null;
}
