// @ts-check
// The sign-in page: the OIDC provider, or a token, which is checked before it is kept.
import { h, render } from './vendor/preact.js';
import { useLayoutEffect, useRef, useState } from './vendor/hooks.js';
import { call } from './net.js';
import { keep } from './session.js';
import { codeBlock } from './ui.js';

/** @param {HTMLElement} app @param {() => void} done @param {string} [why] */
export function signIn(app, done, why = '') {
  render(null, app);
  render(h(SignIn, { done, why }), app);
  document.title = 'Sign in · gpupool';
}

/** @param {{done: () => void, why: string}} props */
function SignIn({ done, why }) {
  const [fault, setFault] = useState(why);
  const [issuer, setIssuer] = useState('');
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  useLayoutEffect(() => {
    input.current?.focus();
    call('/auth/provider').then((provider) => setIssuer(provider.issuer), () => { /* A token still works while the provider is unreachable. */ });
    const show = (/** @type {Event} */ event) => setFault(/** @type {CustomEvent} */ (event).detail);
    addEventListener('gpupool:signoutfailed', show);
    return () => removeEventListener('gpupool:signoutfailed', show);
  }, []);

  async function onSubmit(/** @type {Event} */ event) {
    event.preventDefault();
    const token = input.current?.value.trim() ?? '';
    setFault('');
    try {
      if (!/^[\x21-\x7e]+$/.test(token)) throw new Error('A token is one word, such as gpk_….');
      await call('/v1/whoami', { token });
      keep(token);
      done();
    } catch (error) {
      setFault(/** @type {Fault} */ (error).message);
      input.current?.select();
    }
  }

  return h('main', { id: 'main' }, h('form', { class: 'gate', onSubmit },
    h('h1', null, h('img', { src: '/page/icon.svg', alt: '', width: 28, height: 28 }), ' gpupool'),
    issuer && h('button', { class: 'main', type: 'button', id: 'provider', onClick: () => location.assign('/auth/login') },
      'Sign in with ', new URL(issuer).host),
    h('p', null, 'To sign in as yourself, run this in a terminal:'), codeBlock('gpupool open'),
    h('label', { for: 'token' }, 'Or enter a token'),
    h('input', { id: 'token', type: 'password', autocomplete: 'off', spellcheck: false, required: true,
      'aria-describedby': 'where fault', ref: input }),
    h('p', { role: 'alert', class: 'fault', id: 'fault' }, fault),
    h('button', { class: 'main' }, 'Sign in'),
    h('p', { class: 'dim', id: 'where' }, 'An admin creates tokens with ', h('code', null, 'gpupool tokens create'), '. The first is in ',
      h('code', null, 'admin.token'), " in the server's data directory. You stay signed in until you close the last tab.")));
}
