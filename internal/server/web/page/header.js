// The header: the five tabs, a menu with everything else, and a warning while the server cannot be reached.
import { el, link } from './dom.js';
import { showHelp } from './keys.js';
import { signOutEverywhere } from './othertabs.js';
import { linkTo, views } from './place.js';
import { redraw } from './redraw.js';
import { maySubmit, words } from './roles.js';
import { remember, remembered } from './session.js';

const themes = ['auto', 'dark', 'light'];

export function header(store) {
  const tabs = el('nav', { 'aria-label': 'Views' });
  const offline = el('p', { class: 'offline', role: 'status' });
  const element = el('header', null, el('div', { class: 'topbar' },
    link('/', { class: 'brand' }, el('img', { src: '/page/icon.svg', alt: '', width: 22, height: 22 }), 'gpupool'), tabs,
    el('div', { class: 'side' }, maySubmit(store.self) && link('/submit', { class: 'button main' }, 'Run a task'), menu(store.self))), offline);

  function show({ view, filters }) {
    redraw(tabs, views.filter((v) => v.tab).map((tab) => link(linkTo(tab, filters),
      { 'data-key': `nav${tab.path}`, 'aria-current': tab.path === (view.parent ?? view.path) && 'page' }, tab.name)));
    offline.textContent = store.link === 'away' ? 'No connection to the server, so this page may be out of date. Reconnecting…' : '';
  }
  return { element, show };
}

function menu(self) {
  const closeAfterChoice = (event) => { if (event.target.matches('a, button:not(.theme)')) event.currentTarget.hidePopover(); };
  const name = self.how === 'token' ? self.tenant || self.role : self.name || self.id;
  return [
    el('button', { class: 'menubutton', popovertarget: 'menu' }, el('span', { class: 'dim clip' }, name), ' More'),
    el('div', { id: 'menu', class: 'menu', popover: 'auto', onclick: closeAfterChoice },
      views.filter((view) => view.menu).map((view) => link(view.path, null, view.name)), el('hr'),
      themeButton(), el('button', { onclick: showHelp }, 'Keyboard shortcuts'),
      el('button', { 'data-key': 'signout', onclick: signOutEverywhere }, 'Sign out'), el('hr'),
      el('small', null, 'Signed in as ', el('span', { class: 'who' }, words(self))),
      el('small', null, [`gpupool ${self.version}`, self.hardware].filter(Boolean).join(', '))),
  ];
}

function themeButton() {
  let theme = remembered('theme', 'auto');
  return el('button', { class: 'theme', onclick: (event) => {
    theme = themes[(themes.indexOf(theme) + 1) % themes.length];
    remember('theme', theme);
    document.documentElement.dataset.theme = theme;
    event.currentTarget.textContent = `Theme: ${theme}`;
    dispatchEvent(new CustomEvent('gpupool:theme'));
  } }, `Theme: ${theme}`);
}
