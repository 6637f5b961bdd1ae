// A selector's targets, and the share of its requests that each has had.
import { el, link, table } from './dom.js';
import { modelAddress } from './place.js';
import { num, percent } from './words.js';

// targetsOf lists the targets and then the rest of the split. A model that has had no request yet has no share.
function targetsOf(selector) {
  const { targets, split = {}, choices = [] } = selector;
  const all = selectorRequests(selector);
  return [...new Set([...targets, ...Object.keys(split)])].map((name) => {
    const { requests = 0, skips = {} } = choices.find((choice) => choice.model === name) ?? {};
    return { name, requests, skips, split: split[name], share: all ? requests / all : undefined };
  });
}

export function selectorRequests({ choices = [] }) { return choices.reduce((n, choice) => n + choice.requests, 0); }

// targetsLine is for the selector's row in the catalogue.
export function targetsLine(selector) {
  const text = targetsOf(selector).map(({ name, split, share }) =>
    [name, share !== undefined && percent(share), split !== undefined && `(split ${split} %)`].filter(Boolean).join(' ')).join(', ');
  return el('div', { class: 'dim targets' }, `Selector: ${text}`);
}

export function targetsCard(selector) {
  const place = ({ name, split }) =>
    [split !== undefined && `first for ${split} %`, selector.targets.includes(name) && `choice ${selector.targets.indexOf(name) + 1}`].filter(Boolean).join(', else ');
  return el('section', { class: 'card flush' }, el('h2', { class: 'cardhead' }, 'Targets, since the server started'), table('Targets', [
    { name: 'Model', cell: (target) => link(modelAddress(target.name), { 'data-key': `target-${target.name}` }, target.name) },
    { name: 'Order', cell: place },
    { name: 'Requests', class: 'n', cell: (target) => num(target.requests) },
    { name: 'Share', class: 'n', cell: (target) => percent(target.share) },
    { name: 'Skipped', cell: (target) => Object.entries(target.skips).map(([reason, n]) => `${num(n)} ${reason}`).join(', ') || '–' },
  ], targetsOf(selector)));
}
