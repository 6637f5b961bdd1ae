// @ts-check
// What the components of views share: their place in the frame, and the hooks that keep them current.
import { createPortal } from './vendor/preact.js';
import { useLayoutEffect, useReducer, useRef, useState } from './vendor/hooks.js';
import { poll } from './poll.js';
import { banner } from './ui.js';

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
 * @param {number} [pause] The least milliseconds between two calls.
 */
export function useTopics(store, topics, listener, pause = 0) {
  const update = useUpdate();
  const latest = useRef(update);
  latest.current = listener ?? update;
  useLayoutEffect(() => {
    let [timer, calledAt] = [0, -Infinity];
    function notify() {
      [timer, calledAt] = [0, performance.now()];
      latest.current();
    }
    const off = store.on((/** @type {Set<Topic>} */ changed) => {
      if (timer || !topics.some((topic) => changed.has(topic))) return;
      const wait = calledAt + pause - performance.now();
      if (wait > 0) timer = setTimeout(notify, wait);
      else notify();
    });
    return () => {
      off();
      clearTimeout(timer);
    };
  }, [store]);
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
  return { value, error, fault: banner(error?.message, error?.code === 'unreachable' ? 'unreachable' : ''), now: poller.now, soon: poller.soon };
}
