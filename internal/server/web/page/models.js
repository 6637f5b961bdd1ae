// The language models behind the endpoint, and a box to try one.
import { el, fill, link, table } from './dom.js';
import { all as allOf, call } from './net.js';
import { count, num, percent } from './words.js';
import { matcher } from './filters.js';
import { mayRun, maySubmit } from './roles.js';
import { sure } from './actions.js';
import { modelChat } from './modelchat.js';
import { modelConnect } from './modelconnect.js';
import { goodShare, requestTable, ttft } from './modelrequests.js';
import { modelTimeline } from './modeltimeline.js';
import { modelMemory } from './modelmemory.js';
import { modelUsage } from './modelusage.js';

const every = 2000; // ms between two looks

export function models(root, store, at) {
  const list = el('section', { 'aria-label': 'Models' }), chat = maySubmit(store.self) ? modelChat() : null;
  let timer = null, closed = false, all = [], ledgers = [], usage = [], filters = at.filters;
  let activity = {}, gpus = new Map(), names = '', chosen = '', onlyBad = false, expanded = false;
  const connect = el('div'), tiles = el('div', { class: 'tiles' }), timeline = modelTimeline(load, choose), refused = el('p', { role: 'alert', class: 'fault' });
  const top = el('div', { hidden: true }, tiles, chat?.element, timeline.element, connect, refused);
  fill(root, el('div', { class: 'models' }, top, list));

  async function load() {
    clearTimeout(timer);
    try {
      ({ data: all, gpus: ledgers = [] } = await call('/v1/models', { headers: { 'Gpupool-View': 'manage' } }));
      ({ items: usage } = await call('/v1/model-usage'));
      activity = await call(`/v1/model-activity?minutes=${timeline.minutes()}`);
      const unknown = (activity.spans ?? []).flatMap((s) => s.devices ?? []).filter((id) => !gpus.has(id));
      if (unknown.length) gpus = new Map([...gpus, ...unknown.map((id) => [id]), ...(await allOf('/v1/gpus')).map((g) => [g.id, g])]);
      if (closed) return;
      render();
    } catch (e) { if (!closed) fill(list, el('p', { role: 'alert', class: 'fault' }, e.message)); }
    clearTimeout(timer);
    if (!closed) timer = setTimeout(load, every * Math.ceil(timeline.minutes() / 10));
  }

  function render() {
    const match = chosen ? (name) => name === chosen : matcher(filters.q), shown = all.filter((m) => !match || match(m.id));
    top.hidden = !all.length;
    if (!all.length) {
      return fill(list, el('p', { class: 'card' }, 'No models yet. Add one with ', el('code', null, 'gpupool models add Qwen/Qwen3-8B'), '.'));
    }
    const states = ['awake', 'asleep', 'cold'].map((s) => [s, all.filter((m) => m.state === s).length]).filter(([, n]) => n);
    const requests = (activity.requests ?? []).sort((a, b) => Date.parse(b.at) - Date.parse(a.at)), ids = all.map((m) => m.id);
    const lately = requests.filter((r) => r.verdict && Date.parse(activity.now) - Date.parse(r.at) - 1000 * r.total_s < timeline.minutes() * 60000), period = `last ${timeline.minutes()} min`;
    if (names !== ids.join()) {
      fill(connect, modelConnect(ids));
      chat?.setModels(ids);
    }
    names = ids.join();
    fill(tiles, [
      [`${count(all.length, 'model')}: ${states.map(([s, n]) => `${n} ${s}`).join(', ')}`, `on ${count(new Set(ledgers.flatMap((l) => l.devices)).size, 'GPU')}`],
      [`Good requests, ${period}`, goodShare(lately.filter((r) => r.verdict === 'good').length, lately.length)], [`TTFT p50 / p95, ${period}`, ttft(lately)],
      ['Running / queued', ['running', 'waiting'].map((key) => num(all.reduce((n, m) => n + m[key], 0))).join(' / ')],
    ].map(([name, value]) => el('div', { class: 'card' }, el('div', { class: 'dim' }, name), el('div', { class: 'big' }, value))));
    timeline.show(activity, gpus, match);
    const toggle = (key, text, change) => el('button', { class: 'link', 'data-key': key, onclick: () => { change(); render(); } }, text);
    fill(list,
      el('div', { class: 'row heading' }, el('h2', null, 'Models'), chosen && toggle('unchoose', 'Show all models', () => { chosen = ''; }),
        shown.length > fewRows && toggle('expand', expanded ? 'Show fewer' : `Show all ${shown.length}`, () => { expanded = !expanded; })),
      table('Models', columns(requests, choose, chat, mayRun(store.self) && act), expanded ? shown : shown.slice(0, fewRows), 'No model matches the search.'),
      el('div', { class: 'row heading' }, el('h2', null, 'Recent requests'), toggle('bad', onlyBad ? 'Show good ones too' : 'Show only slow and failed', () => { onlyBad = !onlyBad; })),
      requestTable(requests.filter((r) => (!match || match(r.model)) && (!onlyBad || r.verdict === 'bad' || r.status !== 'ok')).slice(0, match || onlyBad ? 50 : fewRows)),
      modelMemory(ledgers, store.fleet, match), modelUsage(usage, match));
  }

  function choose(name) {
    chosen = chosen === name ? '' : name;
    render();
  }

  async function act(m, action) {
    if (action === 'unload' && !await sure(`Unload ${m.id}?`, 'Its running requests finish. The next request waits for a cold start.', 'Unload')) return;
    refused.textContent = '';
    try { await call(`/v1/models/${encodeURIComponent(m.id)}/${action}`, { method: 'POST' }); } catch (e) { refused.textContent = e.message; }
    load();
  }

  load();
  return { update() {}, filter(f) { filters = f; render(); }, close() { closed = true; clearTimeout(timer); chat?.stop(); } };
}

const fewRows = 12;

const used = (models, key) => models.flatMap((m) => m.usage ?? []).reduce((n, u) => n + (u[key] ?? 0), 0);

const columns = (requests, choose, chat, act) => [
  { name: 'Model', cell: (m) => el('button', { class: 'link', 'data-key': `model-${m.id}`, title: 'Show only this model', onclick: () => choose(m.id) }, m.id) },
  { name: 'State', class: 'state', cell: (m) => [el('span', { class: `badge ${m.state}` }, m.loading ? 'loading' : m.unloading ? 'unloading' : m.state), m.reason && el('small', null, ' ', m.reason)] },
  { name: 'On', cell: (m) => { const on = m.copies.filter((c) => c.state !== 'cold' || c.changes); return on.length ? on.flatMap((c, i) => [i ? ', ' : '', link(`/tasks/${c.task}`, null, `task ${c.task}`)]) : '–'; } },
  { name: 'TTFT p50 / p95', class: 'n', cell: (m) => ttft(requests.filter((r) => r.model === m.id)) },
  { name: 'Good, in all', class: 'n', cell: (m) => goodShare(used([m], 'good'), used([m], 'judged')) },
  { name: 'KV use', class: 'n', cell: (m) => percent(m.cache?.kv_use) },
  { name: 'Running / queued', class: 'n', cell: (m) => `${num(m.running)} / ${num(m.waiting)}` },
  { name: 'Requests', class: 'n', cell: (m) => num(used([m], 'requests')) },
  { name: 'Tokens', class: 'n', cell: (m) => num(used([m], 'prompt_tokens') + used([m], 'completion_tokens')) },
  chat && { name: 'Actions', class: 'n acts', cell: (m) => [
    el('button', { 'data-key': `chat-${m.id}`, onclick: () => chat.openFor(m.id) }, 'Chat'), ' ',
    act && el('button', { 'data-key': `load-${m.id}`, disabled: m.state === 'awake' || m.loading, onclick: () => act(m, 'load') }, 'Load'), ' ',
    act && el('button', { 'data-key': `unload-${m.id}`, disabled: Boolean(m.base) || m.state === 'cold' && !m.copies.length || m.unloading, onclick: () => act(m, 'unload') }, 'Unload')] },
].filter(Boolean);
