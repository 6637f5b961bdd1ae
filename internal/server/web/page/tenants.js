// Tenants against their quota.
import { bar, el, fill, link, table } from './dom.js';
import { matcher } from './filters.js';
import { askQuota } from './quota.js';
import { mayAdminister } from './roles.js';
import { addedCard, tokenButton, tokenCard } from './tenanttoken.js';
import { count, num } from './words.js';

export function tenants(root, store, at) {
  let filters = at.filters;
  let warning = '';
  const [news, page] = [el('div', { class: 'column' }), el('div')];
  const showToken = (token) => {
    fill(news, tokenCard(token));
    news.scrollIntoView({ block: 'nearest' });
  };
  fill(root, el('div', { class: 'column' }, news, page));
  const edit = mayAdminister(store.self) && ((tenant) => askQuota(tenant, store.tenants, (answer) => {
    warning = answer.warning;
    if (!tenant && answer.name !== '*') fill(news, addedCard(answer.name, showToken));
    store.loadPools();
  }));
  fill(at.tools, edit && el('button', { 'data-key': 'newtenant', onclick: () => edit(null) }, 'Add a tenant'));

  function render() {
    const match = matcher(filters.q);
    const list = store.tenants.filter((t) => !match || match(t.name));
    const most = Math.max(1, ...list.map((t) => Math.max(t.held_gpus, t.limit_gpus || 0, t.guarantee_gpus || 0)));
    fill(page, warning && el('p', { class: 'note', role: 'alert' }, warning), el('p', { class: 'tools dim', role: 'status' }, count(list.length, 'tenant')), table('Tenants', columns(most, edit, showToken), list, 'No tenant matches the search.'));
  }

  return { update(topics) { if (topics.has('tenants')) render(); }, filter(f) { filters = f; render(); } };
}

function columns(most, edit, showToken) {
  return [
    { name: 'Tenant', cell: (t) => link('/?tenant=' + encodeURIComponent(t.name), null, t.name) },
    { name: 'Allocated', class: 'n', cell: (t) => num(t.held_gpus) },
    { name: 'Quota limit', class: 'n', cell: (t) => (t.limit_gpus ? num(t.limit_gpus) : unset(t)) },
    { name: 'Guaranteed', class: 'n', cell: (t) => (t.guarantee_gpus ? num(t.guarantee_gpus) : unset(t)) },
    { name: 'Quota usage', class: 'wide', cell: (t) => [quota(t, most), notes(t)] },
    { name: 'Running', class: 'n', cell: (t) => ofMost(t.running, t.max_running) },
    { name: 'Queued', class: 'n', cell: (t) => link(`/tasks?state=queued&tenant=${encodeURIComponent(t.name)}`, null, ofMost(t.waiting, t.max_waiting)) },
    { name: 'Weight', class: 'n', cell: (t) => num(t.weight) },
    edit && { name: 'Actions', class: 'n acts', cell: (t) => [t.configured ? el('small', null, 'set in the configuration file')
      : el('button', { 'data-key': `quota-${t.name}`, 'aria-label': `Set quota of ${t.name}`, onclick: () => edit(t) }, 'Set quota'),
    t.name !== 'models' && tokenButton(t.name, showToken, 'Token')] },
  ].filter(Boolean);
}

function unset(t) { return t.team ? "its team's" : 'none'; }

// notes says what else decides a tenant's quota.
function notes(t) {
  const all = [t.team && `shares the quota of team ${t.team}`, t.until && `temporary, until ${new Date(t.until).toLocaleString()}`].filter(Boolean);
  return all.length > 0 && el('small', null, ` ${all.join('; ')}`);
}

function ofMost(n, most) { return most ? `${num(n)} of ${num(most)}` : num(n); }

// quota draws all tenants on one scale, with marks where guarantee and limit are.
function quota(t, most) {
  if (!t.limit_gpus && !t.guarantee_gpus) return !t.team && el('span', { class: 'dim' }, 'no quota');
  const box = el('div', { class: 'quota' }, bar([{ share: Math.min(t.held_gpus, t.guarantee_gpus || 0) / most, class: 'held', name: 'guaranteed' },
    { share: (t.held_gpus - Math.min(t.held_gpus, t.guarantee_gpus || 0)) / most, class: t.guarantee_gpus ? 'over' : 'held', name: 'allocated' }]));
  for (const [at, cls] of [[t.guarantee_gpus, 'mark g'], [t.limit_gpus, 'mark l']]) {
    if (!at) continue;
    const m = el('i', { class: cls, 'aria-hidden': 'true' });
    m.style.left = (100 * Math.min(1, at / most)).toFixed(2) + '%';
    box.append(m);
  }
  const says = t.limit_gpus ? `${Math.round(100 * t.held_gpus / t.limit_gpus)} % of its limit` : t.held_gpus > t.guarantee_gpus ? 'above its guarantee' : 'within its guarantee';
  return [box, el('span', { class: 'dim' }, says)];
}
