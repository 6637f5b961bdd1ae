// @ts-check
// The frame shows the view that the address names, below the header.
import { h } from './vendor/preact.js';
import { useLayoutEffect, useRef, useState } from './vendor/hooks.js';
import { ApiKeys } from './apikeys.js';
import { Bookings } from './bookings.js';
import { ChatPage } from './chat.js';
import { Events } from './events.js';
import { FilterBar } from './filters.js';
import { GPUs } from './gpus.js';
import { Header } from './header.js';
import { keys } from './keys.js';
import { ModelPage } from './model.js';
import { Models } from './models.js';
import { go, here } from './place.js';
import { Pools } from './pools.js';
import { Submit } from './submit.js';
import { TaskPage } from './task.js';
import { Tasks } from './tasks.js';
import { Teams } from './teams.js';
import { Tenants } from './tenants.js';
import { emptyState, link } from './ui.js';
import { Usage } from './usage.js';

function Unknown() { return emptyState(`There is no page at ${location.pathname}`, link('/', null, 'Go to the first page')); }

/** @type {Record<string, import('preact').FunctionComponent<ViewProps>>} */
const viewsByPath = {
  '/': GPUs, '/tasks': Tasks, '/models': Models, '/chat': ChatPage, '/usage': Usage, '/submit': Submit, '/keys': ApiKeys,
  '/bookings': Bookings, '/pools': Pools, '/tenants': Tenants, '/teams': Teams, '/events': Events,
  task: TaskPage, model: ModelPage, unknown: Unknown,
};

const shownAddress = () => location.pathname + location.search;

/** @param {{store: Store}} props */
export function Frame({ store }) {
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  // A new visit starts its view afresh, and a change of the filters does not.
  const [{ place, visit }, setShown] = useState(() => ({ place: here(), address: shownAddress(), visit: 0 }));
  useLayoutEffect(() => {
    const show = (/** @type {number} */ visits) => setShown((old) => ({ place: here(), address: shownAddress(), visit: old.visit + visits }));
    const ended = new AbortController();
    const { signal } = ended;
    addEventListener('popstate', () => setShown((old) => (
      old.address === shownAddress() ? old : { place: here(), address: shownAddress(), visit: old.visit + 1 })), { signal });
    addEventListener('gpupool:moved', () => {
      scrollTo(0, 0);
      main.current?.focus({ preventScroll: true });
      show(1);
    }, { signal });
    addEventListener('gpupool:filtered', () => show(0), { signal });
    addEventListener('click', followLink, { signal });
    addEventListener('click', ignoreSecondClick, { capture: true, signal });
    const stopKeys = keys();
    return () => {
      ended.abort();
      stopKeys();
      store.conversation?.close();
      for (const dialog of document.querySelectorAll('dialog')) dialog.close();
    };
  }, []);
  return [
    h(Header, { store, current: place.view.parent ?? place.view.path, filters: place.filters }),
    h('main', { id: 'main', tabIndex: -1, ref: main }, h(Visit, { key: visit, store, place })),
    h('div', { class: 'unseen', role: 'status', id: 'said' }),
  ];
}

/**
 * Visit draws the row above a view first, because the view may fill its title and its tools.
 * @param {{store: Store, place: ReturnType<typeof here>}} props
 */
function Visit({ store, place }) {
  const { view: { name, path }, filters } = place;
  const title = useRef(/** @type {HTMLHeadingElement | null} */ (null));
  const tools = useRef(/** @type {HTMLDivElement | null} */ (null));
  const [slots, setSlots] = useState(/** @type {{title: HTMLElement, tools: HTMLElement} | null} */ (null));
  useLayoutEffect(() => {
    if (!title.current || !tools.current) return;
    document.title = `${name} · gpupool`;
    title.current.textContent = name; // It is no child of this component, so that a Slot can replace it.
    setSlots({ title: title.current, tools: tools.current });
  }, []);
  return [
    h('div', { class: 'pagehead' }, h('h1', { ref: title }), h(FilterBar, { store, view: place.view, filters }),
      h('div', { class: 'row pagetools', ref: tools })),
    h('div', { class: 'view' }, slots && h(viewsByPath[path], { store, filters, at: { ...place, ...slots } })),
  ];
}

/**
 * ignoreSecondClick keeps a double click from acting twice, or on the button that has taken the first one's place.
 * @param {MouseEvent} event
 */
function ignoreSecondClick(event) {
  if (event.detail < 2 || !(event.target instanceof Element) || !event.target.closest('button:is(.main, .danger, [data-do])')) return;
  event.preventDefault();
  event.stopPropagation();
}

/**
 * followLink opens a view without a reload, unless the user asks for a new tab or window.
 * @param {MouseEvent} event
 */
function followLink(event) {
  const anchor = event.target instanceof Element && event.target.closest('a[data-view]');
  if (!anchor || event.button !== 0 || event.metaKey || event.ctrlKey || event.shiftKey || event.defaultPrevented) return;
  event.preventDefault();
  go(anchor.getAttribute('href'));
}
