// @ts-check
// Gives a tenant a token, with which its members sign in and run tasks.
import { h } from './vendor/preact.js';
import { useEffect, useRef } from './vendor/hooks.js';
import { ask } from './dialogs.js';
import { field, textInput } from './forms.js';
import { call } from './net.js';
import { card, codeBlock } from './ui.js';

/** @typedef {(token: Api<'NewToken'>) => void} Done */

/** @param {string} tenant @param {Done} done */
export function tokenButton(tenant, done, text = 'Create token') {
  const onClick = () => ask(`A token for ${tenant}`, [
    h('p', null, 'Whoever has it can run tasks and call models as this tenant. ',
      'If the tenant belongs to a Unix user of that name, the tasks run as that user.'),
    field('Name', textInput('name', { maxLength: 128 }), 'Who or what it is for'),
  ], 'Create the token', async ({ name }, { headers }) => {
    /** @type {Api<'TokenSpec'>} */
    const body = { role: 'tenant', tenant, name: name || undefined };
    done(await call('/v1/tokens', { method: 'POST', body, headers }));
  });
  return h('button', { 'data-key': `token-${tenant}`, 'aria-label': `${text} for ${tenant}`, onClick }, text);
}

/** @param {string} tenant @param {Done} done */
export function addedCard(tenant, done) {
  return card(`Tenant ${tenant} is added`,
    h('p', null, 'Its members need a token, unless they use single sign-on or are a user or group of that name on the server.'),
    tokenButton(tenant, done));
}

/** @param {{token: Api<'NewToken'>}} props */
export function TokenCard({ token: { tenant, token, expires } }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => { element.current?.scrollIntoView({ block: 'nearest' }); }, [token]);
  return h('section', { class: 'card secret', role: 'status', ref: element },
    h('p', null, h('strong', null, `Copy the token of ${tenant} now.`), ' It is not shown again',
      expires && `, and expires on ${expires.slice(0, 10)}`, '.'),
    codeBlock(token ?? ''), h('p', null, 'Enter it on the sign-in page, or after ', h('code', null, `gpupool login ${location.origin}`), '.'));
}
