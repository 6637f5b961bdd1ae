// @ts-check
// The bar of filters. What it shows is the query of the address, and what is typed into it goes there.
import { h } from './vendor/preact.js';
import { useLayoutEffect, useRef } from './vendor/hooks.js';
import { options } from './forms.js';
import { setFilters } from './place.js';
import { useTopics } from './view.js';

/** @type {Record<string, string>} */
const hints = {
  '/': 'GPU, host, model, tenant or task', '/tasks': 'Name, command, user or ID', '/models': 'Model', '/pools': 'Pool',
  '/tenants': 'Tenant or team', '/teams': 'Team or member', '/events': 'Text, task or kind',
};

/** @param {{store: Store, view: {path: string, filters: string[], states?: string[]}, filters: Filters}} props */
export function FilterBar({ store, view, filters }) {
  useTopics(store, ['pools']);
  /** @type {Record<string, string[]>} */
  const choices = { tenant: store.tenants.map(({ name }) => name), pool: store.pools.map(({ name }) => name), state: view.states ?? [] };
  const set = view.filters.filter((name) => filters[name]);
  const clear = () => setFilters(Object.fromEntries(set.map((name) => [name, ''])));
  return h('div', { class: 'filters', role: 'search', 'aria-label': 'Filters', hidden: view.filters.length === 0 },
    view.filters.map((name) => (name === 'q' ? h(Search, { hint: hints[view.path], text: filters.q ?? '' })
      : (filters[name] || choices[name].length > 1) && choice(name, choices[name], filters[name] ?? ''))),
    h('button', { class: 'quiet clear', type: 'button', hidden: set.length === 0, onClick: clear }, 'Clear'));
}

/** @param {{hint: string, text: string}} props */
function Search({ hint, text }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const typing = useRef(0);
  useLayoutEffect(() => { if (input.current && !typing.current && input.current.value.trim() !== text) input.current.value = text; }, [text]);
  useLayoutEffect(() => () => clearTimeout(typing.current), []);
  function onInput() {
    clearTimeout(typing.current);
    typing.current = setTimeout(() => {
      typing.current = 0;
      setFilters({ q: input.current?.value.trim() });
    }, 120);
  }
  return h('label', { class: 'search' }, h('span', { class: 'unseen' }, `Search: ${hint}`),
    h('input', { type: 'search', id: 'search', 'data-key': 'search', placeholder: hint,
      spellcheck: false, autocomplete: 'off', ref: input, onInput }));
}

/** @param {string} name @param {string[]} list @param {string} value */
function choice(name, list, value) {
  const onChange = (/** @type {{currentTarget: HTMLSelectElement}} */ event) => setFilters({ [name]: event.currentTarget.value });
  return h('label', null, h('span', { class: 'unseen' }, name[0].toUpperCase() + name.slice(1)),
    h('select', { 'data-key': `filter-${name}`, value, onChange }, options([['', `any ${name}`], ...new Set([...list, value].filter(Boolean))])));
}

/**
 * matcher returns a test of whether a text has every word that was searched for, or null if there is no word.
 * @param {string} [query]
 */
export function matcher(query) {
  const words = (query ?? '').toLowerCase().split(/\s+/).filter(Boolean);
  return words.length === 0 ? null : (/** @type {string} */ text) => words.every((word) => text.toLowerCase().includes(word));
}
