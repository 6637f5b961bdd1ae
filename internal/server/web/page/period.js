// @ts-check
// The period of the Usage tab, in whole days (UTC). The address has it as days=N up to today, or as from and to.
import { h } from './vendor/preact.js';
import { useLayoutEffect, useRef } from './vendor/hooks.js';
import { dayMs } from './chart.js';
import { options } from './forms.js';
import { setFilters } from './place.js';

/** @typedef {{from: string, to: string}} Days The first and the last. */

const lengths = [['1', 'Today (UTC)'], ['7', 'Last 7 days'], ['30', 'Last 30 days'], ['400', 'Last 400 days'], ['763', 'Last 25 months']];

/** @param {number} time */
function dayOf(time) { return new Date(time).toISOString().slice(0, 10); }

/** @param {string} text */
function isDay(text) { return Date.parse(text) >= 0 && dayOf(Date.parse(text)) === text; }

function months() {
  const now = new Date();
  /** @type {(month: number, date: number) => string} */
  const day = (month, date) => dayOf(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() + month, date));
  return [[`${day(0, 1)} ${day(1, 0)}`, 'This month'], [`${day(-1, 1)} ${day(0, 0)}`, 'Last month']];
}

/**
 * periodOf throws if the address has no period.
 * @param {Filters} filters
 * @returns {Days}
 */
export function periodOf({ days = '7', from, to = dayOf(Date.now()) }) {
  if (!/^[1-9]\d{0,3}$/.test(days)) throw new Error(`Expected a number of days from 1 to 9999 in the address, got "${days}". Choose a period.`);
  const bad = [from, to].find((day) => day && !isDay(day));
  if (bad) throw new Error(`Expected a day such as 2026-11-30, got "${bad}". Choose a period.`);
  return { from: from ?? dayOf(Math.max(Date.parse(to) - (Number(days) - 1) * dayMs, 0)), to };
}

/** @param {{filters: Filters}} props */
export function PeriodControls({ filters }) {
  let period = { from: '', to: '' };
  try {
    period = periodOf(filters);
  } catch { /* The page shows why. */ }
  const first = useRef(/** @type {HTMLInputElement | null} */ (null));
  const last = useRef(/** @type {HTMLInputElement | null} */ (null));
  // The fields are set only when the period changes, or each poll would end a date that is half typed.
  useLayoutEffect(() => {
    if (first.current && first.current.value !== period.from) first.current.value = period.from;
    if (last.current && last.current.value !== period.to) last.current.value = period.to;
  }, [period.from, period.to]);

  function chooseDays() {
    const [from = '', to = ''] = [first.current?.value, last.current?.value];
    if (isDay(from) && isDay(to)) setFilters({ days: '', from, to });
  }

  function choose(/** @type {{currentTarget: HTMLSelectElement}} */ { currentTarget }) {
    const [from, to] = currentTarget.value.split(' ');
    setFilters(to ? { days: '', from, to } : { days: from, from: '', to: '' });
  }

  const value = filters.from || filters.to ? `${period.from} ${period.to}` : filters.days ?? '7';
  const choices = [...lengths, ...months()];
  if (!choices.some(([known]) => known === value)) choices.push([value, /^\d+$/.test(value) ? `Last ${value} days` : 'Chosen days']);
  return [
    h('select', { 'aria-label': 'Period', value, onChange: choose }, options(choices)),
    h('div', { class: 'row' }, h('input', { type: 'date', 'aria-label': 'First day', ref: first, onChange: chooseDays }),
      h('input', { type: 'date', 'aria-label': 'Last day', ref: last, onChange: chooseDays })),
  ];
}
