// The GPUs of one or two machines, in cards that can be read across the room; who is next;
// my tasks, each with its next step; and a box to run a command.
import { keptText } from './kept.js';
import { bar, el, fill, link } from './dom.js';
import { actions } from './actions.js';
import { call, idempotencyKey } from './net.js';
import { expected } from './queue.js';
import { badge } from './tasks.js';
import { held } from './fleet.js';
import { go, setFilters } from './place.js';
import { maySubmit } from './roles.js';
import { ago, count, num, percent } from './words.js';

const next = 5; // of those who wait

export function cards(root, store) {
  let tasks = [], ills = {}, busy = false, again = false, closed = false, fault = '';
  const gpus = el('div', { class: 'gpucards' });
  const line = el('section', { class: 'card' }), mine = el('section', { class: 'card' });
  fill(root, gpus, maySubmit(store.self) ? runBox() : null, el('div', { class: 'cards fit' }, mine, line),
    el('div', { class: 'tools' }, el('button', { 'data-key': 'asmap', onclick: () => setFilters({ as: 'map' }) }, 'Show as map'),
      el('button', { class: 'astable', 'data-key': 'astable', onclick: () => setFilters({ as: 'table' }) }, 'Show as table')));

  async function load() {
    if (busy) { again = true; return; }
    busy = true;
    again = false;
    try {
      const [t, g] = await Promise.all([call('/v1/tasks?state=active&limit=200'), call('/v1/gpus?limit=100')]);
      tasks = t.items;
      ills = Object.fromEntries(g.items.map((x) => [x.gpu, x.why]));
      fault = '';
    } catch (e) { fault = e.message; }
    if (closed) return;
    draw();
    await new Promise((done) => setTimeout(done, 1000)); // at most one look in that time
    busy = false;
    if (again && !closed) load();
  }

  function draw() {
    const byID = new Map(tasks.map((t) => [t.id, t]));
    fill(gpus, fault ? el('p', { role: 'alert', class: 'fault' }, fault) : null, store.fleet.gpus.map((g) => card(store.fleet, g, byID, ills[g.n])));
    drawLine(line, store, tasks);
    drawMine(mine, store, tasks, load);
  }

  return { update(topics) { if (topics.has('tasks')) load(); else if (topics.has('fleet') || topics.has('pools')) draw(); }, close() { closed = true; } };
}

// card says whose a GPU is and how busy, in that order of size.
function card(fleet, g, tasks, why) {
  const host = fleet.hosts[g.host];
  const name = el('h2', null, `GPU ${g.n}`, el('small', null, ` ${g.model.name}${fleet.hosts.length > 1 ? ' on ' + host.name : ''}`));
  if (!fleet.usable(g)) {
    return el('article', { class: 'gpu bad' }, name, el('strong', null, host.up ? (g.health === 'ok' ? 'host cordoned' : g.health) : 'host unreachable'), why ? el('p', null, why) : null, holders(g, tasks));
  }
  const kept = g.kept ? el('p', { class: 'dim' }, keptText(g)) : null;
  if (g.slices.length === 0 && kept) return el('article', { class: 'gpu' }, name, el('strong', null, 'kept'), kept);
  if (g.slices.length === 0) return el('article', { class: 'gpu free' }, name, el('strong', null, 'free'));
  const room = 1000 - held(g);
  return el('article', { class: 'gpu' }, name, holders(g, tasks), kept, room > 9 && g.slices[0].mode !== 'whole' ? el('p', { class: 'dim' }, `${percent(room / 1000)} free`) : null);
}

function holders(g, tasks) {
  return el('ul', null, g.slices.map((s) => {
    const t = tasks.get(s.task), use = t?.usage;
    const idle = !g.reclaimable && (use?.kind === 'idle' || !use && s.use >= 0 && s.use < 5);
    const busy = s.use < 0 ? 'utilisation unknown' : idle ? `idle${use ? ' for ' + ago(use.since) : ''}` : `${Math.round(s.use)} % busy`;
    return el('li', { class: idle ? 'idle' : null },
      el('strong', null, s.tenant || 'another tenant'),
      s.task ? link('/tasks/' + s.task, { 'data-key': `card${g.n}.${s.owner}.${s.start}` }, t?.name || t?.command?.join(' ') || `task ${s.task}`) : null,
      el('span', { class: 'dim' }, [s.mode === 'whole' ? '' : num(s.milli / 1000) + ' GPU', g.reclaimable ? 'reclaimable' : '', busy, t?.started ? `running for ${ago(t.started)}` : ''].filter(Boolean).join(' · ')),
      s.use >= 0 ? bar([{ share: s.use / 100, class: 'held', name: busy }]) : null);
  }));
}

// drawLine says who is next, and when.
function drawLine(box, store, tasks) {
  const waiting = tasks.filter((t) => t.state === 'queued' && !t.above_floor);
  const when = (t) => (t.expected_start ? Date.parse(t.expected_start) : Infinity);
  waiting.sort((a, b) => when(a) - when(b) || a.id - b.id);
  const seen = store.tenants.reduce((n, t) => n + t.waiting, 0); // of which tasks has only the oldest
  const others = store.self.tenant ? store.pools.reduce((n, p) => n + p.waiting, 0) - seen : 0;
  const free = store.pools.reduce((n, p) => n + p.free_gpus, 0);
  fill(box, el('h2', null, 'Next in the queue'),
    others > 0 ? el('p', null, `${count(others, 'task')} of other tenants ${others === 1 ? 'is' : 'are'} queued. A new task may have to wait too.`)
      : waiting.length + seen === 0 ? el('p', null, free > 0 ? `The queue is empty and ${count(free, 'GPU')} ${free === 1 ? 'is' : 'are'} free: a new task starts at once.` : 'The queue is empty.') : null,
    el('ol', { class: 'holders' }, waiting.slice(0, next).map((t) => el('li', null, el('strong', null, t.tenant), ' ', link('/tasks/' + t.id, { 'data-key': 'next' + t.id }, `#${t.id} ${t.name || ''}`), ` ${t.request}`,
      el('div', { class: 'dim' }, t.held ? 'held until it is released' : t.expected_start ? `starts ${expected(t)}` : 'start time unknown')))),
    seen > next ? link('/queue', null, `and ${num(seen - next)} more`) : null);
}

// drawMine lists the tasks of who is signed in; of an admin, everybody's.
function drawMine(box, store, tasks, done) {
  const own = tasks.filter((t) => !store.self.tenant || t.tenant === store.self.tenant);
  const kept = new Map([...box.querySelectorAll('[data-task]')].map((li) => [li.dataset.task, li]));
  const rows = own.slice(0, 20).map((t) => {
    // A row that stands is changed in place: what a button said stays in sight.
    const li = kept.get(String(t.id)) || el('li', { 'data-task': t.id }, el('div', { class: 'what' }), el('div', { class: 'act' }));
    fill(li.firstChild, badge(t.state), ' ', link('/tasks/' + t.id, { 'data-key': 'mine' + t.id }, `#${t.id} ${t.name || t.command?.join(' ') || 'a lease'}`), store.self.tenant ? null : el('span', { class: 'dim' }, ` of ${t.tenant}`));
    if (maySubmit(store.self)) actions(li.lastChild, t, done, true);
    return li;
  });
  const had = box.contains(document.activeElement) ? document.activeElement : null;
  fill(box, el('h2', null, store.self.tenant ? 'My tasks' : 'Tasks'), rows.length ? el('ul', { class: 'holders mine' }, rows) : el('p', { class: 'dim' }, 'None. Run something above, or type gpupool run in a terminal.'),
    own.length > rows.length ? link('/tasks', null, `all ${num(own.length)}`) : null);
  if (had?.isConnected) had.focus({ preventScroll: true });
}

// runBox runs one command: what most want of the long form, in one line.
function runBox() {
  const fault = el('p', { role: 'alert', class: 'fault' });
  let key = idempotencyKey();
  const form = el('form', { class: 'card runbox', oninput: () => { key = idempotencyKey(); }, onsubmit: async (e) => {
    e.preventDefault();
    const f = new FormData(form);
    fault.textContent = '';
    try {
      const t = await call('/v1/tasks', { method: 'POST', body: { gpus: f.get('gpus'), dir: f.get('dir') || undefined, command: ['sh', '-c', f.get('command')] }, headers: { 'Idempotency-Key': key } });
      go('/tasks/' + t.id);
    } catch (x) { fault.textContent = x.message + (x.retryAfter ? ` Try again in ${x.retryAfter} s.` : ''); }
  } },
  el('label', { class: 'command' }, el('span', null, 'Run a command'), el('input', { name: 'command', required: true, autocomplete: 'off', spellcheck: 'false', placeholder: 'python3 train.py' })),
  el('label', null, el('span', null, 'in directory'), el('input', { name: 'dir', autocomplete: 'off', spellcheck: 'false', placeholder: 'a new one', title: 'on the server, such as /home/ann/project' })),
  el('label', null, el('span', null, 'on GPUs'), el('input', { name: 'gpus', value: '1', required: true, size: 6, autocomplete: 'off', spellcheck: 'false', title: '2, 1/7, 20GiB' })),
  el('button', { class: 'main' }, 'Run'), link('/submit', null, 'more options'), fault);
  return form;
}
