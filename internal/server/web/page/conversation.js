// A conversation with the models. It outlives the Chat view, so an answer keeps arriving while another view is shown. It
// is kept in the browser tab's sessionStorage, and calls the public endpoint with the user's own rights.
import { call, idempotencyKey, open } from './net.js';

const storageKey = 'gpupool.chat';

export class Conversation {
  // A turn is {question, model, answeredBy, answer, reasoning, state, error, timing}. Its state is streaming, done, cut,
  // stopped or failed. answeredBy is the model that the response names, which for a selector is one of its targets.
  turns = [];
  model = '';
  system = '';
  draft = '';
  running = null; // the AbortController of the answer that is streaming
  onChange = null;

  constructor(owner) {
    this.owner = owner;
    try {
      const stored = JSON.parse(sessionStorage.getItem(storageKey));
      if (stored?.owner === owner) Object.assign(this, stored);
    } catch { /* Storage is off, so the conversation starts empty. */ }
    for (const turn of this.turns) if (turn.state === 'streaming') turn.state = 'stopped'; // A reload ended it.
    window.onpagehide = () => this.save();
  }

  save() {
    const { owner, turns, model, system, draft } = this;
    try {
      sessionStorage.setItem(storageKey, JSON.stringify({ owner, turns, model, system, draft }));
    } catch { /* Storage is off or full, so a reload loses the conversation. */ }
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

  // clear leaves nothing for the next user of this tab.
  clear() {
    this.system = this.draft = '';
    this.restart();
  }

  retry() { this.send(this.turns.pop().question); }

  async send(question) {
    // Many chat templates insist on alternating roles, so questions without an answer are left out.
    const earlier = this.turns.filter((turn) => turn.answer)
      .flatMap((turn) => [{ role: 'user', content: turn.question }, { role: 'assistant', content: turn.answer }]);
    const messages = [...this.system.trim() ? [{ role: 'system', content: this.system }] : [], ...earlier, { role: 'user', content: question }];
    const turn = { question, model: this.model, answer: '', reasoning: '', state: 'streaming' };
    const id = idempotencyKey();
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
      Object.assign(turn, this.running.signal.aborted ? { state: 'stopped' } : { state: 'failed', error: error.message });
    }
    this.running = null;
    this.changed();
    if (turn.state === 'failed' || !this.turns.includes(turn)) return;
    turn.timing = await loggedRequest(id);
    if (this.turns.includes(turn)) this.changed();
  }
}

// choices yields the first choice of each event of a chat completion, with the event's model.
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
      if (choice) yield { ...choice, model: event.model };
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
