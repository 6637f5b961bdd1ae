// Keeps a view current by asking the server again.
import { el } from './dom.js';

// poll passes the result of load to show: at once, and then every so many milliseconds while the tab is visible. It
// returns the element that shows a failure, and functions to ask now, to ask unless it is busy or resting, and to stop.
export function poll(every, load, show, fail) {
  const fault = el('p', { role: 'alert', class: 'fault banner' });
  let timer = null;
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
    timer = setTimeout(() => { if (!document.hidden) now(); }, Math.max(result.reason ? Math.min(every, 3000) : every, rest));
    const message = result.reason?.message ?? '';
    if (fault.textContent !== message) fault.textContent = message;
    fault.classList.toggle('unreachable', result.reason?.code === 'unreachable');
    if (result.reason) fail?.(result.reason);
    else show(result.value);
  }

  const onVisible = () => { if (!document.hidden) now(); };
  document.addEventListener('visibilitychange', onVisible);
  queueMicrotask(now);
  return {
    fault,
    setInterval(ms) { every = ms; },
    now,
    soon() { if (performance.now() > restUntil) now(); },
    close() {
      closed = true;
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', onVisible);
    },
  };
}
