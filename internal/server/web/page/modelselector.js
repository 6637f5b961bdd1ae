// @ts-check
// A selector's targets, and the share of its requests that each has had.
import { h } from './vendor/preact.js';
import { modelAddress } from './place.js';
import { link, table } from './ui.js';
import { num, percent } from './words.js';

/**
 * targetsOf lists the targets and then the rest of the split. Until there are requests, they have no shares.
 * @param {Api<'Model'>} selector
 */
function targetsOf(selector) {
  const all = selectorRequests(selector);
  /** @type {Record<string, number | undefined>} */
  const split = Object.assign(Object.create(null), selector.split);
  return [...new Set([...selector.targets ?? [], ...Object.keys(split)])].map((name) => {
    const { requests = 0, why_skipped: skips, remote } = selector.choices?.find((choice) => choice.model === name) ?? {};
    const rank = (selector.targets?.indexOf(name) ?? -1) + 1;
    return { name, requests, skips, remote, rank, split: split[name], share: all ? requests / all : undefined };
  });
}

/** @param {Api<'Model'>} selector */
export function selectorRequests({ choices }) { return (choices ?? []).reduce((n, choice) => n + choice.requests, 0); }

/**
 * targetsLine is for the selector's row in the catalogue.
 * @param {Api<'Model'>} selector
 */
export function targetsLine(selector) {
  const text = targetsOf(selector).map(({ name, split, share }) =>
    [name, share !== undefined && percent(share), split !== undefined && `(split ${split} %)`].filter(Boolean).join(' ')).join(', ');
  return h('div', { class: 'dim targets' }, `Selector: ${text}`);
}

/** @param {Api<'Model'>} selector */
export function targetsCard(selector) {
  return h('section', { class: 'card flush' }, h('h2', { class: 'cardhead' }, 'Targets, since the server started'), table('Targets', [
    { name: 'Model', cell: ({ name, remote }) => [
      link(modelAddress(name), { 'data-key': `target-${name}` }, name), remote && h('small', null, ' remote: its prompts leave this server')] },
    { name: 'Order', cell: ({ split, rank }) =>
      [split !== undefined && `first for ${split} %`, rank > 0 && `choice ${rank}`].filter(Boolean).join(', else ') },
    { name: 'Requests', class: 'n', cell: (target) => num(target.requests) },
    { name: 'Share', class: 'n', cell: (target) => percent(target.share) },
    { name: 'Skipped', class: 'words', cell: (target) => target.skips ?? '–' },
  ], targetsOf(selector)));
}
