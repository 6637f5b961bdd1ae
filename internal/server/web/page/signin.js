// The door: the OIDC provider, or a token, which is checked before it is kept.
import { el, fill } from './dom.js';
import { call } from './net.js';
import { keep } from './session.js';
import { codeBlock } from './widgets.js';

export function signIn(app, done, why) {
  const fault = el('p', { role: 'alert', class: 'fault', id: 'fault' }, why || '');
  const input = el('input', { id: 'token', type: 'password', autocomplete: 'off', spellcheck: 'false', required: true, 'aria-describedby': 'where fault' });
  const form = el('form', { class: 'gate', onsubmit: async (e) => {
    e.preventDefault();
    const token = input.value.trim();
    fault.textContent = '';
    if (!/^[\x21-\x7e]+$/.test(token)) { fault.textContent = 'A token is one word, such as gpk_….'; return input.focus(); }
    try {
      await call('/v1/whoami', { token });
      keep(token);
      done();
    } catch (x) {
      fault.textContent = x.message;
      input.select();
    }
  } },
  el('h1', null, el('img', { src: '/page/icon.svg', alt: '', width: 28, height: 28 }), ' gpupool'),
  el('p', null, 'To sign in as yourself, run this in a terminal:'), codeBlock('gpupool open'),
  el('label', { for: 'token' }, 'Or enter a token'), input, fault,
  el('button', { class: 'main' }, 'Sign in'),
  el('p', { class: 'dim', id: 'where' }, 'An admin creates tokens with ', el('code', null, 'gpupool tokens create'), '. The first is in ', el('code', null, 'admin.token'),
    " in the server's data directory. You stay signed in until you close the last tab."));
  fill(app, el('main', { id: 'main' }, form));
  document.title = 'Sign in · gpupool';
  input.focus();
  call('/auth/provider').then((provider) => {
    if (!provider.issuer) return;
    const button = el('button', { class: 'main', type: 'button', id: 'provider', onclick: () => location.assign('/auth/login') }, 'Sign in with ', new URL(provider.issuer).host);
    form.firstChild.after(button);
  }, () => { /* A token still works while the provider is unreachable. */ });
}
