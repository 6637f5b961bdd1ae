// @ts-check
// The form for a selector.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { ask } from './dialogs.js';
import { field, options, textInput } from './forms.js';
import { jsonEntry, nameField, tenantsField } from './modelfields.js';
import { addModel, changeModel } from './modelsave.js';

const maxTargets = 8;

/** @typedef {import('./modelfields.js').ControlProps & {offered: string[][]}} ListProps */

/**
 * askSelector adds a selector, or edits the given one.
 * @param {Store} store
 * @param {Api<'Model'>[]} models
 * @param {import('./modelsave.js').Saved} done
 * @param {Api<'Model'>} [selector]
 */
export function askSelector(store, models, done, selector) {
  const { targets, split, patience, tenants } = selector?.definition ?? {};
  const offered = possibleTargets(models, [...targets ?? [], ...Object.keys(split ?? {})]);
  ask(selector ? `Edit ${selector.id}` : 'Add a selector', [
    !selector && nameField(),
    field('Targets', h(TargetList, { name: 'targets', offered, initial: targets ?? [] }),
      'Best first. Each request goes to the best one that can answer soon.'),
    field('Patience', textInput('patience', { defaultValue: patience ?? '', placeholder: '5s' }),
      'How much longer a request may wait for a better target. With none, it moves on only after a failure.'),
    field('Split', h(SplitList, { name: 'split', offered, initial: split ?? {} }),
      'Models that go before the targets for a share of the conversations, such as a canary'),
    tenantsField(store, tenants ?? [], 'With none ticked, it is open to all. A tenant reaches only the targets that are open to it.'),
  ], selector ? 'Change the selector' : 'Add the selector', async (entries, submission) => {
    const settings = {
      targets: JSON.parse(entries.targets),
      split: JSON.parse(entries.split),
      patience: entries.patience || undefined,
      tenants: JSON.parse(entries.tenants),
    };
    done(await (selector ? changeModel(selector, settings, submission) : addModel({ ...settings, name: entries.name }, submission)));
  });
}

/**
 * possibleTargets returns pairs of a name and its text.
 * @param {Api<'Model'>[]} models
 * @param {string[]} named Those that the selector has, which stay on offer in any case.
 */
function possibleTargets(models, named) {
  const usable = models.filter((model) => !model.targets && !['embedding', 'reranking'].includes(model.kind ?? ''));
  const pairs = usable.flatMap(({ id, aliases, remote }) => [id, ...aliases ?? []].map((name) => {
    const notes = [name !== id && `alias of ${id}`, remote && 'remote: prompts leave'].filter(Boolean);
    return [name, notes.length ? `${name} (${notes.join(', ')})` : name];
  }));
  return [...pairs, ...[...new Set(named)].filter((name) => !pairs.some(([known]) => known === name)).map((name) => [name, name])];
}

/**
 * modelSelect is one row of a list. The last is empty, and adds a row; emptying another removes it.
 * @param {string} label
 * @param {string} value
 * @param {string[][]} offered
 * @param {(value: string) => void} choose
 * @param {Record<string, unknown>} attributes
 */
function modelSelect(label, value, offered, choose, attributes) {
  const onChange = (/** @type {{currentTarget: HTMLSelectElement}} */ { currentTarget }) => choose(currentTarget.value);
  return h('select', { 'aria-label': label, value, onChange, ...attributes }, options([['', value ? 'Remove' : 'Add a model…'], ...offered]));
}

/** @param {ListProps & {initial: string[]}} props */
function TargetList({ name, offered, initial, 'aria-invalid': invalid }) {
  const [targets, setTargets] = useState(initial);
  const rows = [...targets, ''].slice(0, maxTargets);
  // To choose another row's model swaps the two, which is how the order is changed.
  const choose = (/** @type {number} */ at, /** @type {string} */ chosen) =>
    setTargets(rows.map((row, i) => (i === at ? chosen : chosen && row === chosen ? rows[at] : row)).filter(Boolean));
  return h('div', { class: 'picks' }, rows.map((row, i) => h('div', { class: 'oneline' }, h('span', { class: 'dim' }, `${i + 1}.`),
    modelSelect(`Target ${i + 1}`, row, offered, (chosen) => choose(i, chosen), i === 0 ? { required: true, 'aria-invalid': invalid } : {}))),
  jsonEntry(name, targets));
}

/** @param {ListProps & {initial: Record<string, number>}} props */
function SplitList({ name, offered, initial, 'aria-invalid': invalid }) {
  const [shares, setShares] = useState(Object.entries(initial).map(([model, percent]) => ({ model, percent: String(percent) })));
  const rows = [...shares, { model: '', percent: '5' }].slice(0, maxTargets);
  const change = (/** @type {number} */ at, /** @type {{model?: string, percent?: string}} */ part) =>
    setShares(rows.map((row, i) => (i === at ? { ...row, ...part } : row)).filter((row) => row.model));
  const unused = (/** @type {string} */ own) => offered.filter(([model]) => model === own || !shares.some((row) => row.model === model));
  return h('div', { class: 'picks' }, rows.map(({ model, percent }, i) => h('div', { class: 'oneline' },
    modelSelect(`Split ${i + 1}`, model, unused(model), (chosen) => change(i, { model: chosen }), i === 0 ? { 'aria-invalid': invalid } : {}),
    model && [h('input', {
      type: 'number', min: 0, max: 100, required: true, 'aria-label': `Share ${i + 1} in percent`, value: percent,
      onInput: (/** @type {{currentTarget: HTMLInputElement}} */ { currentTarget }) => change(i, { percent: currentTarget.value }),
    }), '%'])),
  jsonEntry(name, Object.fromEntries(shares.map(({ model, percent }) => [model, Number(percent)]))));
}
