// @ts-check
// An inference key's allowances of tokens: their fields, their form, and how much of them is spent.
import { h } from './vendor/preact.js';
import { ask } from './dialogs.js';
import { field, fieldError, textInput } from './forms.js';
import { call } from './net.js';
import { badge, meter } from './ui.js';
import { num } from './words.js';

const allowances = /** @type {const} */ ([
  { key: 'tokens_per_day', label: 'Tokens per day', spent: 'spent_today', period: 'today' },
  { key: 'tokens_per_month', label: 'Tokens per month', spent: 'spent_this_month', period: 'this month' },
]);

/** @param {Api<'TokenLimits'>} [limits] */
export function allowanceFields(limits) {
  return allowances.map(({ key, label }) =>
    field(label, textInput(key, { inputMode: 'numeric', defaultValue: String(limits?.[key] || ''), placeholder: 'no limit' })));
}

/**
 * @param {import('./forms.js').Entries} entries
 * @returns {Pick<Api<'TokenLimits'>, 'tokens_per_day' | 'tokens_per_month'>}
 */
export function allowancesOf(entries) {
  return Object.fromEntries(allowances.map(({ key, label }) => {
    const text = entries[key];
    if (/^(|none)$/i.test(text)) return [key, 0];
    if (!/^(\d+|\d{1,3}([, ]\d{3})+)$/.test(text)) throw fieldError(key, `${label}: expected a number such as 2,000,000, or none, got "${text}"`);
    return [key, Number(text.replace(/\D/g, ''))];
  }));
}

/** @param {Api<'TokenInfo'>} key @param {string} subject @param {() => void} done */
export function askAllowance(key, subject, done) {
  ask(`Allowance of ${subject}`, [
    h('p', null, 'Prompt and output tokens count. Once they are spent, requests get 429 until the next day or month, in UTC.'),
    allowanceFields(key.limits),
  ], 'Set the allowance', async (entries, { patch, headers }) => {
    /** @type {Api<'TokenUpdate'>} */
    const body = patch(key.limits ?? {}, allowancesOf(entries));
    await call(`/v1/tokens/${key.id}/update`, { method: 'POST', body, headers });
    done();
  });
}

/** @param {Api<'TokenInfo'>} key */
export function spending(key) {
  const meters = allowances.flatMap((allowance) => {
    const [most, spent] = [key.limits?.[allowance.key], key[allowance.spent] ?? 0];
    const text = [`${num(spent)} of ${num(most)} ${allowance.period} `, most && spent >= most && badge('failed', 'spent')];
    return most ? [h('div', { class: 'allowance' }, meter(spent / most, text))] : [];
  });
  return meters.length > 0 ? meters : h('span', { class: 'dim' }, 'no allowance');
}
