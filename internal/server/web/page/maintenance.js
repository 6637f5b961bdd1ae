// @ts-check
// Announces maintenance on every page, because it interrupts tasks and models alike.
import { h } from './vendor/preact.js';
import { useRef } from './vendor/hooks.js';
import { all } from './net.js';
import { timeUntil } from './taskwords.js';
import { link } from './ui.js';
import { usePoll, useTopics } from './view.js';
import { clock } from './words.js';

/**
 * Maintenance shows each pool's present or next window.
 * @param {{store: Store}} props
 */
export function Maintenance({ store }) {
  const { value = [], now } = usePoll(15000, () => /** @type {Promise<Api<'Booking'>[]>} */ (all('/v1/bookings')));
  const seen = useRef(0);
  useTopics(store, ['events'], () => {
    if (store.events.some((event) => event.seq > seen.current && event.kind.startsWith('book'))) now();
    seen.current = store.events.at(-1)?.seq ?? 0;
  });
  const windows = value.filter((booking) => booking.all && Date.parse(booking.to) > Date.now());
  return [...Map.groupBy(windows, (window) => window.pool).values()].map(([{ pool, from, to }, ...later]) => {
    const subject = h('strong', null, store.pools.length > 1 ? `Maintenance of pool ${pool}` : 'Maintenance');
    return h('p', { class: 'maintenance', key: pool }, subject, Date.parse(from) > Date.now()
      ? ` in ${timeUntil(from)}, from ${clock(from)} to ${clock(to)}. Tasks that still run then are preempted, unless they forbid it. `
      : ` until ${clock(to)}. Tasks and models wait until it has ended. `,
    later.length > 0 && link('/bookings', null, `${later.length} more planned`));
  });
}
