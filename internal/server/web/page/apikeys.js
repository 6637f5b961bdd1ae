// @ts-check
// Creates, lists and revokes inference keys, beside the endpoint's URL and an example.
import { h } from './vendor/preact.js';
import { useEffect, useLayoutEffect, useRef, useState } from './vendor/hooks.js';
import { allowanceFields, allowancesOf, askAllowance, spending } from './allowance.js';
import { sure } from './dialogs.js';
import { field, Form, options, tenantField, textInput } from './forms.js';
import { ModelConnect } from './modelconnect.js';
import { all, call } from './net.js';
import { mayAdminister, maySubmit } from './roles.js';
import { badge, banner, card, codeBlock, table } from './ui.js';
import { usePoll } from './view.js';
import { clock } from './words.js';

/** @typedef {Api<'TokenInfo'>} Key */

/** @param {ViewProps} props */
export function ApiKeys({ store: { self } }) {
  // The server lets no token but an admin's create keys, because a leaked one could then outlive its revocation.
  const mayCreate = maySubmit(self) && (self.role === 'admin' || self.how !== 'token');
  const [refusal, setRefusal] = useState('');
  const [made, setMade] = useState(/** @type {Api<'NewToken'> | null} */ (null));
  /** @type {() => Promise<[Api<'ModelList'>, Key[] | false, Api<'Tenant'>[]]>} */
  const load = () => Promise.all([call('/v1/models'), mayCreate && all('/v1/tokens'), all('/v1/tenants')]);
  const poller = usePoll(15000, load);
  useLayoutEffect(() => { // A key that was revoked is no longer offered for copying.
    const tokens = poller.value?.[1];
    if (tokens && !tokens.some((token) => token.id === made?.id)) setMade(null);
  }, [poller.value]);
  if (!poller.value) return poller.fault;

  async function revoke(/** @type {Key} */ key) {
    const use = key.last_used ? ` It was last used at ${clock(key.last_used)}.` : '';
    if (!await sure(`Revoke ${keyName(key)}?`, `Clients that use this key stop working at once.${use}`, 'Revoke the key', { danger: true })) return;
    setRefusal('');
    await call(`/v1/tokens/${key.id}`, { method: 'DELETE' }).catch((error) => setRefusal(error.message));
    poller.now();
  }

  function created(/** @type {Api<'NewToken'>} */ key) {
    setMade(key);
    poller.now();
  }

  const [models, tokens, tenants] = poller.value;
  return [poller.fault, banner(refusal), h('div', { class: 'column' },
    h('div', { class: 'halves' },
      h('div', { class: 'column' }, mayCreate ? h(CreateCard, { self, tenants, made, created }) : cannotCreate(self)),
      h('div', { class: 'column' }, h(ModelConnect, { models: models.data }))),
    tokens && keyTable(tokens.filter((token) => token.role === 'inference').reverse(), revoke, mayAdminister(self) && poller.now))];
}

/**
 * keyName tells apart keys of one name.
 * @param {Key} key
 */
function keyName({ name, id, tenant }) { return `${name ? `${name} (${id})` : `key ${id}`} of tenant ${tenant}`; }

/** @param {Api<'Self'>} self */
function cannotCreate(self) {
  return card('Create a key', h('p', null, !maySubmit(self) ? 'Your sign-in is read-only. Ask an admin for a key.' : [
    'You signed in with a token. It can call models itself, but cannot create keys. Sign in with single sign-on, or with ',
    h('code', null, 'gpupool open'), ' on the server, or ask an admin.',
  ]));
}

/** @param {{self: Api<'Self'>, tenants: Api<'Tenant'>[], made: Api<'NewToken'> | null, created: (key: Api<'NewToken'>) => void}} props */
function CreateCard({ self, tenants, made, created }) {
  const admin = self.role === 'admin';
  const lifetimes = [['2160h', 'in 90 days'], ['720h', 'in 30 days'], ['168h', 'in 7 days'], ...admin ? [['never']] : []];
  const secret = useRef(/** @type {HTMLDivElement | null} */ (null));
  const [round, setRound] = useState(0); // Each key is followed by an empty form.
  useEffect(() => secret.current?.querySelector('button')?.focus(), [made]);

  /** @type {import('./forms.js').Send} */
  async function send(entries, { headers }) {
    const { name, tenant, expires_in: expiresIn } = entries;
    /** @type {Api<'TokenSpec'>} */
    const body = { role: 'inference', name, tenant, expires_in: expiresIn, limits: allowancesOf(entries) };
    created(await call('/v1/tokens', { method: 'POST', body, headers }));
    setRound(round + 1);
  }

  const buttons = (/** @type {boolean} */ busy) =>
    h('div', null, h('button', { class: 'main', 'data-key': 'createkey', disabled: busy }, 'Create key'));
  return card('Create a key', h('p', { class: 'dim' }, "A key can call its tenant's models, and nothing else."),
    h(Form, { key: round, send, buttons }, h('div', { class: 'fields pairs' },
      field('Name', textInput('name', { required: true, maxLength: 128, placeholder: 'what it is for' })),
      admin && tenantField(tenants, self.pays || tenants.find((tenant) => tenant.name === 'default')?.name),
      field('Expires', h('select', { name: 'expires_in' }, options(lifetimes))), allowanceFields())),
    h('div', { role: 'status', class: 'secret', ref: secret },
      made && [h('p', null, h('strong', null, 'Copy the key now.'), ' It is not shown again.'), codeBlock(made.token ?? '')]));
}

/** @param {Key[]} keys @param {(key: Key) => void} revoke @param {(() => void) | false} changed It is false if allowances cannot be set. */
function keyTable(keys, revoke, changed) {
  const lastUse = (/** @type {Key} */ { last_used: used, unused_since: since }) => (used ? clock(used) : since ? `not since ${clock(since)}` : '–');
  return h('section', { class: 'card flush keylist' }, h('h2', { class: 'cardhead' }, 'Keys'), table('Inference keys', [
    { name: 'Name', cell: (key) => [key.name, ' ', h('small', null, key.id)] },
    { name: 'Tenant', cell: (key) => key.tenant },
    { name: 'Models', cell: (key) => key.limits?.models?.join(', ') || 'all' },
    { name: 'Last used', cell: lastUse },
    { name: 'Expires', cell: (key) => (key.expired ? badge('expired') : key.expires?.slice(0, 10) ?? 'never') },
    { name: 'Tokens spent (UTC)', class: 'wide', cell: spending },
    { name: 'Actions', class: 'n acts', cell: (key) => [
      changed && h('button', { 'data-key': `allowance-${key.id}`, onClick: () => askAllowance(key, keyName(key), changed) }, 'Allowance'),
      h('button', { 'data-key': `revoke-${key.id}`, onClick: () => revoke(key) }, 'Revoke'),
    ] },
  ], keys, 'No keys yet.', (key) => key.id));
}
