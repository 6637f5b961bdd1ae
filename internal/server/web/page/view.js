// @ts-check
// Mounts a component as a view of the frame, and keeps it current.
import { createPortal, h, render } from './vendor/preact.js';
import { useEffect, useLayoutEffect, useReducer, useRef, useState } from './vendor/hooks.js';
import { poll } from './poll.js';

/**
 * view turns a component into what the frame shows for an address.
 * @param {import('preact').ComponentType<ViewProps>} component
 */
export function view(component) {
  return (/** @type {HTMLElement} */ root, /** @type {Store} */ store, /** @type {Place} */ at) => {
    const filter = (/** @type {Filters} */ filters) => render(h(component, { store, at, filters }), root);
    filter(at.filters);
    return { filter, close: () => render(null, root) };
  };
}

/**
 * Slot draws its children in the row above the view, in place of what was there: into is at.title or at.tools.
 * @param {{into: HTMLElement, children?: Content}} props
 */
export function Slot({ into, children }) {
  useState(() => into.replaceChildren());
  return createPortal(children, into);
}

/**
 * useUpdate returns a function that draws the component again, for state that lives outside it.
 * @returns {() => void}
 */
export function useUpdate() {
  const [, dispatch] = useReducer((/** @type {number} */ n) => n + 1, 0);
  return () => dispatch(undefined);
}

/**
 * useTopics calls a listener when one of the topics has changed. Without one, it draws the component again.
 * @param {Store} store
 * @param {Topic[]} topics
 * @param {() => void} [listener]
 */
export function useTopics(store, topics, listener) {
  const update = useUpdate();
  const latest = useRef(update);
  latest.current = listener ?? update;
  useLayoutEffect(() => store.on((/** @type {Set<Topic>} */ changed) => {
    if (topics.some((topic) => changed.has(topic))) latest.current();
  }), [store]);
}

/**
 * usePoll calls load at once, every so many milliseconds while the tab is visible, and whenever one of inputs changes.
 * value is the latest result, which outlasts a failure, and fault is a banner. now asks again, and soon does so
 * unless the poll is busy or resting.
 * @template T
 * @param {number} every
 * @param {() => Promise<T>} load
 * @param {unknown[]} [inputs]
 * @returns {{value: T | undefined, error: Fault | undefined, fault: Content, now: () => Promise<void>, soon: () => void}}
 */
export function usePoll(every, load, inputs = []) {
  const [{ value, error }, setResult] = useState(/** @type {{value?: T, error?: Fault}} */ ({}));
  const latest = useRef(load);
  latest.current = load;
  const [poller] = useState(() => poll(every, () => latest.current(),
    (/** @type {T} */ loaded) => setResult({ value: loaded }),
    (/** @type {Fault} */ failure) => setResult((old) => ({ value: old.value, error: failure }))));
  poller.setInterval(every);
  const started = useRef(false);
  useLayoutEffect(() => {
    if (started.current) poller.now();
    started.current = true;
  }, inputs);
  useLayoutEffect(() => poller.close, []);
  const kind = error?.code === 'unreachable' ? 'fault banner unreachable' : 'fault banner';
  return { value, error, fault: h('p', { role: 'alert', class: kind }, error?.message), now: poller.now, soon: poller.soon };
}

/**
 * useClock draws the component again every so many milliseconds, for times that are relative to now.
 * @param {number} every
 */
export function useClock(every) {
  const update = useUpdate();
  useEffect(() => {
    const timer = setInterval(() => { if (!document.hidden) update(); }, every);
    return () => clearInterval(timer);
  }, [every]);
}
