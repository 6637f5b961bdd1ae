// A plot over time. It stretches with its container, and the values at any time are in a tooltip.
import { el } from './dom.js';
import { clock, num } from './words.js';

const width = 1000; // in the SVG's own units, of which the height has 100
const tooltips = 60;
export const dayMs = 86400000;

function svg(tag, attributes, ...children) {
  const node = document.createElementNS('http://www.w3.org/2000/svg', tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}

// plot draws periods, which are {from, to} in milliseconds with a value for the key of each series. A series is
// {key, name, style, area}. With smooth, the periods' values are joined by slopes instead of steps.
export function plot({ title, series, periods, top, format = num, days = false, smooth = false }) {
  const from = periods[0].from;
  const length = Math.max(periods.at(-1).to - from, 1);
  const most = top ?? roundUp(Math.max(...periods.flatMap((period) => series.map((s) => period[s.key] ?? 0))));
  const point = (time, value) => `${(width * (time - from) / length).toFixed(1)} ${(100 - 100 * value / most).toFixed(1)}`;
  const timeText = (time) => (days ? dayText(time) : clock(time, length < 600000));
  const values = (period) => series.map((s) => `${s.name} ${period?.[s.key] >= 0 ? format(period[s.key]) : 'unknown'}`).join(', ');
  const columns = Array.from({ length: tooltips }, (_, i) => {
    const time = from + length * (i + 0.5) / tooltips;
    const text = `${timeText(time)}: ${values(periods.find((period) => period.from <= time && time < period.to))}`;
    return svg('rect', { x: width * i / tooltips, width: width / tooltips, height: 100 }, svg('title', {}, text));
  });
  const marks = new Set([from, from + length / 2, from + length - 1].map(timeText));
  return el('figure', { class: 'plot' },
    series.length > 1 && el('ul', { class: 'legend' }, series.map((s) => el('li', null, el('i', { class: `key ${s.style}` }), s.name))),
    el('div', { class: 'yaxis', 'aria-hidden': 'true' }, [most, most / 2, 0].map((value) => el('small', null, format(value)))),
    svg('svg', { viewBox: `0 0 ${width} 100`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}. Latest: ${values(periods.at(-1))}` },
      svg('path', { class: 'grid', d: `M0 0H${width}M0 50H${width}M0 100H${width}` }),
      ...series.flatMap((s) => runsOf(periods, s.key).flatMap((run) => paths(run, s, point, smooth))), ...columns),
    el('div', { class: 'xaxis', 'aria-hidden': 'true' }, [...marks].map((text) => el('small', null, text))));
}

// runsOf splits the periods where a value is missing, so that no line crosses a time that was not measured.
function runsOf(periods, key) {
  const runs = [];
  for (const period of periods.filter((p) => p[key] >= 0)) {
    if (runs.at(-1)?.at(-1).to >= period.from) runs.at(-1).push(period);
    else runs.push([period]);
  }
  return runs;
}

function paths(run, { key, style, area }, point, smooth) {
  const last = run.at(-1);
  const line = run.flatMap((p) => (smooth && p !== last ? [p.from] : [p.from, p.to]).map((time) => point(time, p[key]))).join('L');
  const fill = svg('path', { class: `area ${style}`, d: `M${line}L${point(last.to, 0)}L${point(run[0].from, 0)}` });
  return [...area ? [fill] : [], svg('path', { class: `line ${style}`, d: `M${line}` })];
}

function dayText(time) { return new Date(time).toLocaleDateString('en-GB', { day: 'numeric', month: 'short', timeZone: 'UTC' }); }

// roundUp returns the next number whose half also reads well on an axis.
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [2, 4, 6, 8, 10].map((factor) => factor * power).find((n) => n >= value);
}
