// Bookings: how many GPUs running tasks and bookings take in the next week, and a form to book some.
import { sure } from './dialog.js';
import { el, fill, table } from './dom.js';
import { all, call } from './net.js';
import { dayMs, plot } from './plot.js';
import { poll } from './poll.js';
import { redraw } from './redraw.js';
import { maySubmit } from './roles.js';
import { card, field, options, tenantName } from './widgets.js';
import { clock, count, num } from './words.js';

const hourMs = 3600000;

export function bookings(root, store) {
  const [formBox, page] = [el('div'), el('div', { class: 'column' })];
  const refusal = el('p', { role: 'alert', class: 'fault banner' });
  const poller = poll(10000, () => Promise.all([all('/v1/bookings'), all('/v1/gpus')]),
    ([items, gpus]) => redraw(page, weekCard(items, gpus), bookingTable(items, store.self, change)));
  fill(root, poller.fault, el('div', { class: 'column' }, formBox, refusal, page));

  async function change(path, request) {
    refusal.textContent = '';
    await call(path, request).catch((error) => { refusal.textContent = error.message; });
    poller.now();
  }
  return {
    update() { if (!formBox.firstChild && store.pools.length && maySubmit(store.self)) fill(formBox, bookingForm(store, change)); },
    close: poller.close,
  };
}

function weekCard(items, gpus) {
  const now = Date.now();
  const heldUntil = gpus.map((gpu) => Math.max(0, ...gpu.holders.map((holder) => (holder.runs_until ? Date.parse(holder.runs_until) : Infinity))));
  const periods = Array.from({ length: 7 * dayMs / hourMs }, (_, hour) => {
    const from = now + hour * hourMs;
    const booked = items.filter((item) => Date.parse(item.from) < from + hourMs && Date.parse(item.to) > from).flatMap((item) => item.gpus);
    return { from, to: from + hourMs, held: heldUntil.filter((until) => until > from).length, booked: new Set(booked).size };
  });
  const series = [{ key: 'held', name: 'running tasks', style: 'held', area: true }, { key: 'booked', name: 'booked', style: 'needed', area: true }];
  return card('GPUs in the next seven days', plot({ title: 'GPUs taken', periods, series, top: Math.max(gpus.length, 1) }),
    el('p', { class: 'dim' }, `In use now: ${num(periods[0].held)} of ${count(gpus.length, 'GPU')}. `,
      'A task counts until its time limit, or all week if none is known. Queued tasks are not counted.'));
}

function bookingTable(items, self, change) {
  async function release(item) {
    const confirmed = await sure(`Release ${count(item.gpus.length, 'GPU')}?`, 'The booking ends, and other tenants can use the GPUs.', 'Release');
    if (confirmed) change(`/v1/bookings/${item.id}`, { method: 'DELETE' });
  }
  return table('Bookings', [
    { name: 'Tenant', cell: (item) => tenantName(item.tenant, self) },
    { name: 'GPUs', cell: (item) => [num(item.gpus.length), el('small', null, ` ${item.all ? 'all GPUs, for maintenance' : `GPU ${item.gpus.join(', ')}`}${item.kind ? ` (${item.kind})` : ''}${item.problem ? `; ${item.problem}` : ''}`)] },
    { name: 'From', cell: (item) => clock(item.from) },
    { name: 'To', cell: (item) => clock(item.to) },
    { name: 'Actions', class: 'n acts', cell: (item) => maySubmit(self) && (!self.tenant || item.tenant === self.tenant)
      && el('button', { 'data-key': `unbook${item.id}`, onclick: () => release(item) }, 'Release') },
  ], items, 'No bookings.');
}

function bookingForm({ self, tenants, pools }, change) {
  const nextHour = new Date(Date.now() + hourMs);
  nextHour.setMinutes(-nextHour.getTimezoneOffset(), 0, 0); // The field wants local time, and toISOString writes UTC.
  const choice = (name, items, selected) => el('select', { name }, options(items.map((item) => item.name), selected));
  return el('form', { class: 'card inlineform', onsubmit: (event) => {
    event.preventDefault();
    const { gpus, from, hours, ...names } = Object.fromEntries(new FormData(event.target));
    change('/v1/bookings', { method: 'POST', body: { ...names, gpus: Number(gpus), from: new Date(from).toISOString(), for: `${hours}h` } });
  } },
  field('GPUs', el('input', { name: 'gpus', type: 'number', min: 1, value: '1', required: true })),
  field('From', el('input', { name: 'from', type: 'datetime-local', value: nextHour.toISOString().slice(0, 16), required: true })),
  field('Hours', el('input', { name: 'hours', type: 'number', min: 1, value: '4', required: true })),
  !self.tenant && field('Tenant', choice('tenant', tenants, self.pays)),
  pools.length > 1 && field('Pool', choice('pool', pools)),
  el('button', { class: 'main' }, 'Book'));
}
