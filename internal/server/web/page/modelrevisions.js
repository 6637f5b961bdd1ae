// @ts-check
// A model's revisions, and the buttons that return to one.
import { h } from './vendor/preact.js';
import { actionButton } from './modelactions.js';
import { mayRun } from './roles.js';
import { badge, card } from './ui.js';
import { clock } from './words.js';

/** @typedef {import('./modelactions.js').Actions} Actions */

/**
 * undoAction is refused if somebody has made a later revision than the page shows.
 * @param {Api<'Model'>} model
 * @param {number} to
 */
function undoAction({ history }, to) { return `undo?to=${to}&latest=${history?.at(-1)?.number}`; }

/** @param {Api<'Model'>} model @param {Actions} actions */
export function failureNote(model, actions) {
  const serving = model.history?.find((entry) => entry.use === 'serving');
  const failure = model.revision?.failure;
  return h('div', { class: 'note' },
    h('p', null, `The last change failed, so the revision before it serves${failure ? `: ${failure}` : '.'}`),
    mayRun(actions.self) && h('div', { class: 'row' },
      serving && !model.fixed && actionButton(model, actions, {
        action: undoAction(model, serving.number), key: 'undo', text: 'Undo the change',
        warning: `The definition of revision ${serving.number}, which serves now, replaces the one that failed.`,
      }),
      actionButton(model, actions, { action: 'load', key: 'retry', text: 'Try the change again' })));
}

/** @param {Api<'Model'>} model @param {Actions} actions */
export function revisionsCard(model, actions) {
  const history = model.history ?? [];
  const mayUndo = mayRun(actions.self) && !model.fixed;
  const entries = history.map((entry, i) => h('li', { key: entry.number },
    h('div', { class: 'row' }, h('strong', null, `Revision ${entry.number}`),
      entry.use && badge(entry.use === 'serving' ? 'running' : 'idle', entry.use), badge(entry.state),
      mayUndo && !entry.serving && entry.state !== 'failed' && actionButton(model, actions, {
        action: undoAction(model, entry.number), key: `undo?to=${entry.number}`, text: `Undo to ${entry.number}`,
        warning: 'Its definition comes back as a new revision. If it needs new engines, the present ones serve until those have answered.',
      })),
    h('small', null, [entry.created && clock(entry.created), entry.cause].filter(Boolean).join(' · ')),
    entry.changed?.map((name) => h('div', null, h('code', null, changeText(name, history[i - 1]?.spec, entry.spec)))),
    entry.failure && h('div', { class: 'fault' }, entry.failure)));
  return history.length > 0 && card('Revisions', h('ol', { class: 'holders revisions' }, entries.reverse()),
    model.fixed && h('small', null, 'This model is defined in the configuration file, and is changed there.'));
}

/**
 * changeText shows only the words of a list that differ. It leaves out the environment, which may hold credentials.
 * @param {string} name
 * @param {Record<string, any> | undefined} older
 * @param {Record<string, any>} newer
 */
function changeText(name, older, newer) {
  const [before, after] = [older?.[name], newer[name]];
  if (!older || name === 'env' || before === after) return `${name} changed`;
  if (!Array.isArray(before ?? after)) return `${name}: ${[before, after].map((value) => JSON.stringify(value) ?? 'default').join(' → ')}`;
  /** @type {(sign: string, words?: string[], others?: string[]) => string} */
  const only = (sign, words = [], others = []) => words.filter((word) => !others.includes(word)).join(' ').replace(/^(?=.)/, ` ${sign} `);
  return `${name}:${only('−', before, after) + only('+', after, before) || ' changed'}`;
}
