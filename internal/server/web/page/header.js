// @ts-check
// The header: the five tabs, a menu with everything else, and what concerns every page.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { showHelp } from './keys.js';
import { Maintenance } from './maintenance.js';
import { signOutEverywhere } from './othertabs.js';
import { linkTo, views } from './place.js';
import { maySubmit, words } from './roles.js';
import { remember, remembered } from './session.js';
import { link } from './ui.js';
import { useTopics } from './view.js';

const themes = ['auto', 'dark', 'light'];

/** @param {{store: Store, current: string, filters: Filters}} props current is the path of the tab to mark. */
export function Header({ store, current, filters }) {
  useTopics(store, ['link']);
  return h('header', null,
    h('div', { class: 'topbar' },
      link('/', { class: 'brand' }, h('img', { src: '/page/icon.svg', alt: '', width: 22, height: 22 }), 'gpupool'),
      h('nav', { 'aria-label': 'Views' }, views.filter((view) => view.tab).map((tab) =>
        link(linkTo(tab, filters), { 'data-key': `nav${tab.path}`, 'aria-current': tab.path === current ? 'page' : undefined }, tab.name))),
      h('div', { class: 'side' }, maySubmit(store.self) && link('/submit', { class: 'button main' }, 'Run a task'), menu(store.self))),
    h('p', { class: 'offline', role: 'status' },
      store.link === 'away' && 'No connection to the server, so this page may be out of date. Reconnecting…'),
    h(Maintenance, { store }));
}

/** @param {Api<'Self'>} self */
function menu(self) {
  function closeAfterChoice(/** @type {MouseEvent & {currentTarget: HTMLElement}} */ { target, currentTarget }) {
    if (target instanceof Element && target.matches('a, button:not(.theme)')) currentTarget.hidePopover();
  }
  const name = self.how === 'token' ? self.tenant || self.role : self.name || self.id;
  return [
    h('button', { class: 'menubutton', popovertarget: 'menu' }, h('span', { class: 'dim clip' }, name), ' More'),
    h('div', { id: 'menu', class: 'menu', popover: 'auto', onClick: closeAfterChoice },
      views.filter((view) => view.menu).map((view) => link(view.path, null, view.name)), h('hr', null),
      h(ThemeButton, null), h('button', { onClick: showHelp }, 'Keyboard shortcuts'),
      h('button', { 'data-key': 'signout', onClick: signOutEverywhere }, 'Sign out'), h('hr', null),
      h('small', null, 'Signed in as ', h('span', { class: 'who' }, words(self))),
      h('small', null, [`gpupool ${self.version}`, self.hardware].filter(Boolean).join(', '))),
  ];
}

function ThemeButton() {
  const [theme, setTheme] = useState(remembered('theme', 'auto'));
  function onClick() {
    const next = themes[(themes.indexOf(theme) + 1) % themes.length];
    remember('theme', next);
    document.documentElement.dataset.theme = next;
    setTheme(next);
    dispatchEvent(new CustomEvent('gpupool:theme'));
  }
  return h('button', { class: 'theme', onClick }, `Theme: ${theme}`);
}
