// @ts-check
// Bookings: how many GPUs running tasks and bookings take in the next week, and a form to book some.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { plot } from './chart.js';
import { sure } from './dialogs.js';
import { field, Form, options, tenantField, textInput } from './forms.js';
import { all, call } from './net.js';
import { maySubmit } from './roles.js';
import { banner, card, table, tenantName } from './ui.js';
import { usePoll, useTopics } from './view.js';
import { clock, count, num } from './words.js';

const hourMs = 3600000;

/** @typedef {Api<'Booking'>} Booking */

/** @param {ViewProps} props */
export function Bookings({ store }) {
  const [refusal, setRefusal] = useState('');
  const [made, setMade] = useState(/** @type {Booking | null} */ (null));
  /** @type {() => Promise<[Booking[], Api<'BookingOutlook'>]>} */
  const load = () => Promise.all([all('/v1/bookings'), call('/v1/booking-outlook')]);
  const poller = usePoll(10000, load);
  useTopics(store, ['pools']);

  async function release(/** @type {Booking} */ item) {
    const what = `The booking of ${item.tenant} ${periodText(item)} ends, and other tenants can use the GPUs.`;
    if (!await sure(`Release ${gpusText(item)} of ${item.tenant}?`, what, 'Release')) return;
    setRefusal('');
    await call(`/v1/bookings/${item.id}`, { method: 'DELETE' }).then(() => setMade(null), (error) => setRefusal(error.message));
    poller.now();
  }

  return [poller.fault, h('div', { class: 'column' },
    store.pools.length > 0 && maySubmit(store.self) && h(BookingForm, { store, made, setMade, reload: poller.now }), banner(refusal),
    poller.value && [weekCard(poller.value[1]), bookingTable(poller.value[0], store.self, release)])];
}

/** @param {Booking} item */
function gpusText({ gpus, kind, all: isAll }) { return isAll ? 'all GPUs' : count(gpus.length, kind ? `${kind} GPU` : 'GPU'); }

/** @param {Booking} item */
function periodText({ from, to }) { return `from ${clock(from)} to ${clock(to)}`; }

/** @param {Api<'BookingOutlook'>} outlook */
function weekCard({ gpus, hours }) {
  const periods = hours.map((hour) => ({ ...hour, from: Date.parse(hour.from), to: Date.parse(hour.from) + hourMs }));
  const series = [{ key: 'held', name: 'running tasks', style: 'held', area: true }, { key: 'booked', name: 'booked', style: 'needed', area: true }];
  return card('GPUs in the next seven days', plot({ title: 'GPUs taken', periods, series, top: Math.max(gpus, 1) }),
    h('p', { class: 'dim' }, `In use now: ${num(periods[0].held)} of ${count(gpus, 'GPU')}. `,
      'A task counts until its time limit, or all week if it has none. Queued tasks are not counted.'));
}

/** @param {Booking[]} items @param {Api<'Self'>} self @param {(item: Booking) => void} release */
function bookingTable(items, self, release) {
  const details = (/** @type {Booking} */ { all: isAll, gpus, kind, problem }) =>
    ` ${isAll ? 'all GPUs, for maintenance' : `GPU ${gpus.join(', ')}`}${kind ? ` (${kind})` : ''}${problem ? `; ${problem}` : ''}`;
  return table('Bookings', [
    { name: 'Tenant', cell: (item) => tenantName(item.tenant, self) },
    { name: 'GPUs', cell: (item) => [num(item.gpus.length), h('small', null, details(item))] },
    { name: 'From', cell: (item) => clock(item.from) },
    { name: 'To', cell: (item) => clock(item.to) },
    { name: 'Actions', class: 'n acts', cell: (item) => maySubmit(self) && (!self.tenant || item.tenant === self.tenant)
      && h('button', { 'data-key': `unbook${item.id}`, onClick: () => release(item) }, 'Release') },
  ], items, 'No bookings.', (item) => item.id);
}

/**
 * BookingForm books its entries once: it stays disabled until they are changed, or a booking is released.
 * @param {{store: Store, made: Booking | null, setMade: (made: Booking | null) => void, reload: () => void}} props
 */
function BookingForm({ store: { self, tenants, pools }, made, setMade, reload }) {
  const [nextHour] = useState(() => {
    const time = new Date(Date.now() + hourMs);
    time.setMinutes(-time.getTimezoneOffset(), 0, 0); // The field wants local time, and toISOString writes UTC.
    return time.toISOString().slice(0, 16);
  });
  const kinds = [...new Set(pools.flatMap((pool) => pool.kinds ?? []).map(({ kind }) => kind))];

  /** @type {import('./forms.js').Send} */
  async function send({ gpus, from, hours, kind, ...names }, { headers }) {
    if (made) return;
    /** @type {Api<'BookingSpec'>} */
    const body = { ...names, gpus: Number(gpus), kind: kind || undefined, from: new Date(from).toISOString(), for: `${hours}h` };
    setMade(await call('/v1/bookings', { method: 'POST', body, headers }).finally(reload));
  }

  const buttons = (/** @type {boolean} */ busy) => [
    h('button', { class: 'main', disabled: busy || Boolean(made) }, 'Book'),
    h('div', { role: 'status', class: 'formfault' }, made && h('p', { class: made.warning && 'note' },
      `Booked ${gpusText(made)} for ${made.tenant}, ${periodText(made)}${made.warning ? `: ${made.warning}` : ''}.`)),
  ];
  return h(Form, { send, buttons, names: { for: 'hours' }, attributes: { class: 'card inlineform', onInput: () => setMade(null) } },
    field('GPUs', textInput('gpus', { type: 'number', min: 1, defaultValue: '1', required: true })),
    kinds.length > 0 && field('Kind', h('select', { name: 'kind' }, options([['', "the pool's default"], ...kinds]))),
    field('From', textInput('from', { type: 'datetime-local', defaultValue: nextHour, required: true })),
    field('Hours', textInput('hours', { type: 'number', min: 1, defaultValue: '4', required: true })),
    !self.tenant && tenantField(tenants, self.pays),
    pools.length > 1 && field('Pool', h('select', { name: 'pool' }, options(pools.map((pool) => pool.name)))));
}
