// @ts-check
// The latest requests, and where the time of each went.
import { h } from './vendor/preact.js';
import { bar, table } from './ui.js';
import { clock, num } from './words.js';

/** @typedef {Api<'ModelRequest'>} Logged */

/**
 * seconds writes a latency with the digits that matter.
 * @param {number} [s]
 */
export function seconds(s) {
  if (!s) return '–';
  return s < 1 ? `${Math.ceil(1000 * s)} ms` : `${s.toFixed(1)} s`;
}

/**
 * summaryTTFT writes the median and the p95.
 * @param {Api<'RequestSummary'>} [summary]
 */
export function summaryTTFT(summary) { return summary?.ttft_p50_s ? `${seconds(summary.ttft_p50_s)} / ${seconds(summary.ttft_p95_s)}` : '–'; }

/**
 * speed writes the tokens per second of an answer, without its waits and pauses.
 * @param {Logged} r
 */
export function speed(r) {
  const tokens = r.completion_tokens - (r.ttft_s ? 1 : 0);
  const took = r.total_s - (r.ttft_s || r.queue_s + r.start_s + r.wake_s) - r.paused_s;
  return tokens > 0 && took > 0 ? (tokens / took).toFixed(1) : '–';
}

/**
 * goodShare rounds down, so that one bad request never reads as 100 %.
 * @param {number} good
 * @param {number} judged
 */
export function goodShare(good, judged) {
  if (!judged) return '–';
  return h('span', { class: good < 0.95 * judged ? 'poor' : undefined, title: `${num(good)} of ${num(judged)}` },
    `${Math.floor(1000 * good / judged) / 10} %`);
}

/**
 * usageSum adds up a counter over the tenants that the user sees.
 * @param {Api<'Model'>} model
 * @param {Exclude<keyof Api<'ModelUsage'>, 'tenant'>} counter
 */
export function usageSum({ usage }, counter) { return (usage ?? []).reduce((n, row) => n + (row[counter] ?? 0), 0); }

/**
 * requestsCard shows the first of the requests that the server has found, and says what is not shown or was not searched.
 * @param {Api<'ModelActivity'>} activity
 * @param {number} limit
 * @param {boolean} onlyBad
 * @param {(onlyBad: boolean) => void} setOnlyBad
 */
export function requestsCard({ requests, matching, unsearched }, limit, onlyBad, setOnlyBad) {
  const shown = (requests ?? []).toSorted((a, b) => Date.parse(b.at) - Date.parse(a.at)).slice(0, limit);
  const rest = matching > shown.length && `These are the latest ${num(shown.length)} of ${num(matching)}. `;
  return h('section', { class: 'card flush requests' },
    h('div', { class: 'row cardhead' }, h('h2', null, 'Recent requests'),
      h('button', { class: 'link', 'data-key': 'onlyBad', onClick: () => setOnlyBad(!onlyBad) },
        onlyBad ? 'Show good ones too' : 'Show only slow and failed')),
    requestTable(shown),
    unsearched && h('p', { class: 'cardfoot dim' }, rest, `${unsearched[0].toUpperCase()}${unsearched.slice(1)}.`));
}

/** @param {Logged[]} requests */
function requestTable(requests) {
  const longest = Math.max(...requests.map((r) => r.total_s));
  return table('Recent requests', [
    { name: 'Model', class: 'requested', cell: (r) => [
      r.model || '–', r.removed && ' (removed)', r.selector && h('small', null, ` via ${r.selector}`),
      r.went_out && h('small', null, ', went out'), r.why_target && h('small', { class: 'why' }, r.why_target)] },
    { name: 'Time', class: 'n', cell: (r) => clock(r.at, true) },
    { name: 'Key', cell: keyText },
    { name: 'Status', cell: status },
    { name: 'Tokens in / out', class: 'n', cell: (r) => `${num(r.prompt_tokens)} / ${num(r.completion_tokens)}` },
    { name: 'TTFT', class: 'n', cell: (r) => seconds(r.ttft_s) },
    { name: 'Total', class: 'n', cell: (r) => seconds(r.total_s) },
    { name: 'Tokens/s', class: 'n', cell: speed },
    { name: 'Where the time went', class: 'wide', cell: (r) => [r.cause && h('small', { class: 'why' }, r.cause), breakdown(r, longest)] },
  ], requests, 'None was found.', (r) => `${r.at} ${r.id}`);
}

/** @param {{key: string, key_name?: string, tenant: string}} r */
function keyText(r) { return `${r.key_name || r.key} (${r.tenant})`; }

/**
 * runningCard lists the oldest requests, among which a runaway answer would be.
 * @param {Api<'RunningRequest'>[]} requests
 */
export function runningCard(requests) {
  const shown = requests.slice(0, 20);
  return requests.length > 0 && h('section', { class: 'card flush' },
    h('h2', { class: 'cardhead' }, 'Running requests ',
      shown.length < requests.length && h('small', null, `the oldest ${shown.length} of ${num(requests.length)}`)),
    table('Running requests', [
      { name: 'Key', cell: keyText },
      { name: 'Age', class: 'n', cell: (r) => seconds(r.age_s) },
      { name: 'Tokens in / out', class: 'n', cell: (r) => `${num(r.prompt_tokens)} / ${r.completion_tokens ? num(r.completion_tokens) : '–'}` },
    ], shown));
}

/** @param {Logged} r */
function status(r) {
  if (r.status === 'left') return r.verdict === 'bad' ? h('span', { class: 'poor' }, 'stopped, late') : 'stopped';
  if (r.status !== 'ok') return h('span', { class: 'fault' }, r.status);
  return r.verdict === 'bad' ? h('span', { class: 'poor' }, 'too slow') : r.verdict ?? 'ok';
}

/**
 * breakdown draws the phases of a request.
 * @param {Logged} r
 * @param {number} longest The seconds of a full bar.
 */
export function breakdown(r, longest) {
  const waited = r.queue_s + r.start_s + r.wake_s;
  const prefill = Math.max(r.ttft_s - waited, 0);
  const answer = r.total_s - waited - prefill - r.paused_s;
  const phases = Object.entries({ queue: r.queue_s, start: r.start_s, wake: r.wake_s, prefill, answer, paused: r.paused_s })
    .filter(([, s]) => s > r.total_s / 100);
  return phases.length > 0 && h('div', { class: 'phases' },
    bar(phases.map(([name, s]) => ({ share: s / longest, class: `in-${name}`, name }))),
    phases.map(([name, s]) => h('small', { class: `in-${name}` }, `${name} ${seconds(s)}`)));
}
