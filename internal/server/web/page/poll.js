// @ts-check
// Asks the server again and again. Components use it through usePoll in view.js.

/**
 * poll passes the result of load to show, or its error to fail: at once, and then every so many milliseconds while the tab is
 * visible. It returns functions to ask now, to ask unless it is busy or resting, and to stop.
 * @template T
 * @param {number} every
 * @param {() => Promise<T>} load
 * @param {(value: T) => void} show
 * @param {(error: Fault) => void} fail
 */
export function poll(every, load, show, fail) {
  let timer = 0;
  let latest = 0; // An answer is dropped if a later request has been made.
  let restUntil = 0;
  let closed = false;

  async function now() {
    if (closed) return;
    clearTimeout(timer);
    const request = ++latest;
    const began = performance.now();
    restUntil = Infinity;
    const [result] = await Promise.allSettled([load()]);
    if (closed || request !== latest) return;
    const rest = Math.min(5 * (performance.now() - began), 20000); // A slow server is asked less often.
    restUntil = performance.now() + rest;
    timer = setTimeout(whileVisible, Math.max(result.status === 'rejected' ? Math.min(every, 3000) : every, rest));
    if (result.status === 'rejected') fail(result.reason);
    else show(result.value);
  }

  function whileVisible() { if (!document.hidden) now(); }

  document.addEventListener('visibilitychange', whileVisible);
  queueMicrotask(now);
  return {
    setInterval(/** @type {number} */ ms) { every = ms; },
    now,
    soon() { if (performance.now() > restUntil) now(); },
    close() {
      closed = true;
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', whileVisible);
    },
  };
}
