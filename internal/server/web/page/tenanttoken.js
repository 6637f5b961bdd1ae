// Gives a tenant a token, with which its members sign in and run tasks.
import { ask, textInput } from './dialog.js';
import { el } from './dom.js';
import { call } from './net.js';
import { card, codeBlock, field } from './widgets.js';

// tokenButton passes the new token to done.
export function tokenButton(tenant, done, text = 'Create token') {
  const onclick = () => ask(`A token for ${tenant}`, [
    el('p', null, 'Whoever has it can run tasks and call models as this tenant. If the tenant belongs to a Unix user of that name, the tasks run as that user.'), field('Name', textInput('name', { maxlength: 128 }), 'Who or what it is for'),
  ], 'Create the token', ({ name }) => call('/v1/tokens', { method: 'POST', body: { role: 'tenant', tenant, name: name || undefined } }).then(done));
  return el('button', { 'data-key': `token-${tenant}`, 'aria-label': `${text} for ${tenant}`, onclick }, text);
}

export function addedCard(tenant, done) {
  return card(`Tenant ${tenant} is added`, el('p', null, 'Its members need a token, unless they use single sign-on or are a user or group of that name on the server.'),
    tokenButton(tenant, done));
}

export function tokenCard({ tenant, token, expires }) {
  return el('section', { class: 'card secret', role: 'status' },
    el('p', null, el('strong', null, `Copy the token of ${tenant} now.`), ' It is not shown again', expires && `, and expires on ${expires.slice(0, 10)}`, '.'),
    codeBlock(token), el('p', null, 'Enter it on the sign-in page, or after ', el('code', null, `gpupool login ${location.origin}`), '.'));
}
