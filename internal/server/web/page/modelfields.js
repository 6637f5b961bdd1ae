// @ts-check
// The fields that the forms for remote models and selectors have in common. A control for a list submits it as JSON.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { field, textInput } from './forms.js';

/** @typedef {{name: string, 'aria-invalid'?: 'true'}} ControlProps What field reads and sets. */

/** @param {string} name @param {unknown} value */
export function jsonEntry(name, value) { return h('input', { type: 'hidden', name, value: JSON.stringify(value) }); }

export function nameField() { return field('Name', textInput('name', { required: true }), 'What requests call it'); }

/**
 * tenantsField offers the tenants that exist, and those that the model already names.
 * @param {Store} store
 * @param {string[]} chosen
 * @param {string} hint
 */
export function tenantsField({ tenants, self }, chosen, hint) {
  const known = [self.pays || 'default', ...tenants.map((tenant) => tenant.name)].filter((name) => name !== 'models');
  const offered = [...new Set(['*', ...chosen, ...known.sort()])];
  return field('Tenants', h(TenantChoice, { name: 'tenants', offered, initial: chosen }), hint);
}

/** @param {ControlProps & {offered: string[], initial: string[]}} props */
function TenantChoice({ name, offered, initial, 'aria-invalid': invalid }) {
  const [chosen, setChosen] = useState(initial);
  const box = (/** @type {string} */ tenant) => h('label', { class: 'check' }, h('input', {
    type: 'checkbox',
    'data-key': `for-${tenant}`,
    'aria-invalid': tenant === '*' ? invalid : undefined,
    checked: chosen.includes(tenant) || chosen.includes('*'),
    disabled: tenant !== '*' && chosen.includes('*'),
    onChange: () => setChosen((old) => (old.includes(tenant) ? old.filter((other) => other !== tenant) : [...old, tenant])),
  }), tenant === '*' ? 'All, also future ones' : tenant);
  return h('div', { class: 'choices' }, offered.map(box), jsonEntry(name, chosen));
}
