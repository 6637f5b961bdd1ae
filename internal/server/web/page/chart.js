// @ts-check
// A plot over time. It stretches with its container, and the values at any time are in a tooltip.
import { h } from './vendor/preact.js';
import { clock, num } from './words.js';

const width = 1000; // in the SVG's own units, of which the height has 100
const tooltips = 60;
export const dayMs = 86400000;

/** @typedef {{from: number, to: number} & Record<string, any>} Period Times are in milliseconds. Each series has a key. */
/** @typedef {{key: string, name: string, style: string, area?: boolean}} Series */

/**
 * plot draws periods. With smooth, their values are joined by slopes instead of steps.
 * @param {{title: string, series: Series[], periods: Period[], top?: number, format?: (value: number) => string,
 *   days?: boolean, smooth?: boolean}} what
 */
export function plot({ title, series, periods, top, format = num, days = false, smooth = false }) {
  const { from } = periods[0];
  const latest = periods[periods.length - 1];
  const length = Math.max(latest.to - from, 1);
  const most = top ?? roundUp(Math.max(...periods.flatMap((period) => series.map((s) => period[s.key] ?? 0))));
  /** @type {(time: number, value: number) => string} */
  const point = (time, value) => `${(width * (time - from) / length).toFixed(1)} ${(100 - 100 * value / most).toFixed(1)}`;
  const timeText = (/** @type {number} */ time) => (days ? dayText(time) : clock(time, length < 600000));
  const values = (/** @type {Period | undefined} */ period) =>
    series.map((s) => `${s.name} ${period?.[s.key] >= 0 ? format(period?.[s.key]) : 'unknown'}`).join(', ');
  const columns = Array.from({ length: tooltips }, (_, i) => {
    const time = from + length * (i + 0.5) / tooltips;
    const text = `${timeText(time)}: ${values(periods.find((period) => period.from <= time && time < period.to))}`;
    return h('rect', { x: width * i / tooltips, width: width / tooltips, height: 100 }, h('title', null, text));
  });
  const marks = new Set([from, from + length / 2, from + length - 1].map(timeText));
  return h('figure', { class: 'plot' },
    series.length > 1 && h('ul', { class: 'legend' }, series.map((s) => h('li', null, h('i', { class: `key ${s.style}` }), s.name))),
    h('div', { class: 'yaxis', 'aria-hidden': 'true' }, [most, most / 2, 0].map((value) => h('small', null, format(value)))),
    h('svg', { viewBox: `0 0 ${width} 100`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}. Latest: ${values(latest)}` },
      h('path', { class: 'grid', d: `M0 0H${width}M0 50H${width}M0 100H${width}` }),
      series.flatMap((s) => runsOf(periods, s.key).flatMap((run) => paths(run, s, point, smooth))), columns),
    h('div', { class: 'xaxis', 'aria-hidden': 'true' }, [...marks].map((text) => h('small', null, text))));
}

/**
 * runsOf splits the periods where a value is missing, so that no line crosses a time that was not measured.
 * @param {Period[]} periods
 * @param {string} key
 */
function runsOf(periods, key) {
  /** @type {Period[][]} */
  const runs = [];
  for (const period of periods.filter((p) => p[key] >= 0)) {
    const run = runs.at(-1);
    if (run && run[run.length - 1].to >= period.from) run.push(period);
    else runs.push([period]);
  }
  return runs;
}

/**
 * @param {Period[]} run
 * @param {Series} series
 * @param {(time: number, value: number) => string} point
 * @param {boolean} smooth
 */
function paths(run, { key, style, area }, point, smooth) {
  const last = run[run.length - 1];
  const line = run.flatMap((p) => (smooth && p !== last ? [p.from] : [p.from, p.to]).map((time) => point(time, p[key]))).join('L');
  return [
    area && h('path', { class: `area ${style}`, d: `M${line}L${point(last.to, 0)}L${point(run[0].from, 0)}` }),
    h('path', { class: `line ${style}`, d: `M${line}` }),
  ];
}

/** @param {number} time */
function dayText(time) { return new Date(time).toLocaleDateString('en-GB', { day: 'numeric', month: 'short', timeZone: 'UTC' }); }

/**
 * roundUp returns the next number whose half also reads well on an axis.
 * @param {number} value
 */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [2, 4, 6, 8, 10].map((factor) => factor * power).find((n) => n >= value) ?? value;
}
