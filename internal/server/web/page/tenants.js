// @ts-check
// Tenants against their quota.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { matcher } from './filters.js';
import { all, call } from './net.js';
import { askNew, askQuota, defaultsName, pathOf, shortName } from './quota.js';
import { quotaButtons, quotaTable } from './quotatable.js';
import { mayAdminister } from './roles.js';
import { addedCard, tokenButton, TokenCard } from './tenanttoken.js';
import { banner } from './ui.js';
import { Slot, usePoll, useTopics } from './view.js';
import { count } from './words.js';

/** @typedef {import('./quota.js').Holder} Holder */

/** @param {ViewProps} props */
export function Tenants({ store, at, filters }) {
  const [news, setNews] = useState(/** @type {Content} */ (null));
  const [warning, setWarning] = useState('');
  const [refusal, setRefusal] = useState('');
  const admin = mayAdminister(store.self);
  /** @type {() => Promise<[Holder[], Holder | undefined]>} */
  const load = () => Promise.all([all('/v1/teams'), admin ? call(pathOf({ name: defaultsName })) : undefined]);
  const poller = usePoll(15000, load);
  useTopics(store, ['tenants']);
  if (!poller.value || store.pools.length === 0) return poller.fault;

  const [teams, defaults] = [poller.value[0].map(shortName), poller.value[1]];
  const showToken = (/** @type {Api<'NewToken'>} */ token) => setNews(h(TokenCard, { token }));
  function changed(/** @type {Holder} */ answer) {
    setWarning(answer.warning ?? '');
    setRefusal('');
    store.loadPools();
    poller.now();
  }
  const add = () => askNew('tenant', { defaults, teams }, (answer) => {
    changed(answer);
    setNews(addedCard(answer.name, showToken));
  });
  const actions = (/** @type {Holder} */ tenant) =>
    [quotaButtons(tenant, teams, changed, setRefusal), tenant.name !== 'models' && tokenButton(tenant.name, showToken, 'Token')];
  const match = matcher(filters.q);
  const list = store.tenants.filter((tenant) => !match || match(`${tenant.name} ${tenant.team ?? ''}`));
  return [
    poller.fault, banner(refusal),
    h(Slot, { into: at.tools }, defaults && [
      !defaults.configured && h('button', { 'data-key': 'defaultquota', onClick: () => askQuota(defaults, [], changed) }, 'Default quota'),
      h('button', { 'data-key': 'newtenant', onClick: add }, 'Add a tenant'),
    ]),
    h('div', { class: 'column' }, news, warning && h('p', { class: 'note lines', role: 'alert' }, warning),
      h('p', { class: 'dim', role: 'status' }, count(list.length, 'tenant')),
      quotaTable('Tenants', list, admin && actions, 'No tenant matches the search.')),
  ];
}
