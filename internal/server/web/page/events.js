// @ts-check
// What happens, in words, newest first.
import { h } from './vendor/preact.js';
import { useEffect, useRef, useState } from './vendor/hooks.js';
import { matcher } from './filters.js';
import { history } from './net.js';
import { eventsLost, isMilestone } from './taskdetails.js';
import { link } from './ui.js';
import { useTopics } from './view.js';
import { clock, count } from './words.js';

const maxShown = 200;
const maxLoaded = 2000;
const redrawEvery = 250; // ms; nobody reads faster, whatever comes

/** @param {ViewProps} props */
export function Events({ store, filters }) {
  const [frozen, freeze] = useState(/** @type {Api<'Event'>[] | null} */ (null));
  const [past, setPast] = useState({ events: /** @type {Api<'Event'>[]} */ ([]), skipped: false, loaded: false, fault: '' });
  const searches = Boolean(filters.q || filters.tenant);
  useTopics(store, ['events', 'fleet'], undefined, redrawEvery);

  // The map says where the stream stands. A search covers all events that the server keeps.
  const asked = useRef(0);
  useEffect(() => {
    if (!store.loaded) return;
    const request = ++asked.current;
    const after = searches ? 0 : Math.max(store.fleet.seq - maxLoaded, 0);
    setPast((old) => ({ ...old, loaded: false }));
    history(0, after).then((loaded) => { if (request === asked.current) setPast({ events: loaded, skipped: after > 0, loaded: true, fault: '' }); },
      (error) => setPast((old) => ({ ...old, fault: error.message })));
  }, [store.loaded, searches]);

  const received = [...past.events, ...(frozen ?? store.events).filter((event) => event.seq > (past.events.at(-1)?.seq ?? 0))];
  const match = matcher(filters.q);
  const shown = [...received.reverse().values().filter((event) => isMilestone(event) && (!filters.tenant || event.tenant === filters.tenant)
    && (!match || match(`${event.text} ${event.kind} #${event.task || ''} ${event.tenant || ''}`))).take(maxShown)];
  const nothing = !past.loaded ? 'Reading the events…' : searches ? 'No event matches the filters.' : 'No recent events.';
  return [
    h('div', { class: 'tools row' },
      h('button', { 'data-key': 'pause', 'aria-pressed': Boolean(frozen), onClick: () => freeze(frozen ? null : [...store.events]) },
        frozen ? 'Resume' : 'Pause'),
      h('span', { class: 'dim', role: 'status' }, past.fault || `${count(shown.length, 'event')}, newest first`)),
    h('p', { class: 'dim' }, received.some((event) => event.kind === 'gap') ? `Earlier events are no longer kept. ${eventsLost}`
      : (past.skipped || shown.length === maxShown) && 'Earlier events are not shown here. gpupool events lists all that are kept.'),
    h('ol', { class: 'card told all', 'aria-label': 'Events, newest first' }, shown.length ? shown.map(line) : h('li', { class: 'dim' }, nothing)),
  ];
}

/** @param {Api<'Event'>} event */
function line({ seq, at, task, tenant, kind, text }) {
  return h('li', { key: seq }, h('time', { dateTime: at }, clock(at, true)),
    task ? link(`/tasks/${task}`, { 'data-key': `ev${seq}` }, `#${task} of ${tenant}`) : h('span', { class: 'dim' }, kind.split('.')[0]),
    h('span', null, text));
}
