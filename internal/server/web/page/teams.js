// @ts-check
// Teams, each with its quota and its members.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { ask, sure } from './dialogs.js';
import { matcher } from './filters.js';
import { field, options } from './forms.js';
import { all, call } from './net.js';
import { askNew, isTeam, pathOf, saveQuota, shortName } from './quota.js';
import { quotaButtons, quotaTable } from './quotatable.js';
import { mayAdminister } from './roles.js';
import { banner, emptyState, link } from './ui.js';
import { Slot, usePoll } from './view.js';
import { count } from './words.js';

/** @typedef {import('./quota.js').Holder} Holder */

/**
 * @typedef {object} Page
 * @property {Store} store
 * @property {Holder[]} tenants
 * @property {string[]} names Those of all teams.
 * @property {(answer: Holder | null) => void} changed
 * @property {(why: string) => void} refuse
 */

/** @param {ViewProps} props */
export function Teams({ store, at, filters }) {
  const [warning, setWarning] = useState('');
  const [refusal, refuse] = useState('');
  /** @type {() => Promise<[Holder[], Holder[]]>} */
  const load = () => Promise.all([all('/v1/teams'), all('/v1/tenants')]);
  const poller = usePoll(5000, load);
  if (!poller.value) return poller.fault;

  const [list, tenants] = poller.value;
  function changed(/** @type {Holder | null} */ answer) {
    setWarning(answer?.warning ?? '');
    refuse('');
    store.loadPools();
    poller.now();
  }
  const page = { store, tenants, names: list.map(shortName), changed, refuse };
  const match = matcher(filters.q);
  const shown = list.filter((team) => !match || match([team, ...membersOf(team, tenants)].map(shortName).join(' ')));
  return [
    poller.fault, banner(refusal),
    h(Slot, { into: at.tools },
      mayAdminister(store.self) && h('button', { 'data-key': 'newteam', onClick: () => askNew('team', {}, changed) }, 'Add a team')),
    h('div', { class: 'column teams' }, warning && h('p', { class: 'note lines', role: 'alert' }, warning),
      shown.map((team) => teamCard(team, page)),
      shown.length === 0 && (list.length > 0 ? emptyState('No team matches the search', link('/teams', null, 'Show all teams'))
        : emptyState(store.self.tenant ? 'You are in no team' : 'No teams yet',
          'The tenants of a team share a quota and a fair share, and keep their own tasks, logs and secrets.'))),
  ];
}

/** @param {Holder} team @param {Holder[]} tenants */
function membersOf(team, tenants) { return tenants.filter((tenant) => tenant.team === shortName(team)); }

/** @param {Holder} team @param {Page} page */
function teamCard(team, page) {
  const { self } = page.store;
  const name = shortName(team);
  const members = membersOf(team, page.tenants);
  const actions = (/** @type {Holder} */ row) => [
    !isTeam(row) && h('button', { 'data-key': `leave-${row.name}`, onClick: () => askToLeave(row, page) }, 'Take out'),
    quotaButtons(row, page.names, page.changed, page.refuse),
  ];
  return h('section', { class: 'card flush', key: name, 'aria-label': `Team ${name}` },
    h('div', { class: 'row cardhead' }, h('h2', null, name, ' ', !self.tenant && h('small', null, count(members.length, 'member'))),
      mayAdminister(self) && [
        h('button', { class: 'link', 'data-key': `join-${name}`, onClick: () => askToJoin(name, page) }, 'Add a member'),
        !team.configured && h('button', { class: 'link', 'data-key': `remove-${name}`, onClick: () => remove(team, page) }, 'Remove the team'),
      ]),
    quotaTable(`Team ${name}`, [team, ...members], mayAdminister(self) && actions),
    self.tenant && h('p', { class: 'cardfoot dim' }, "The team's figures count all members. Of those, you see only yourself."));
}

/** @param {string} team @param {Page} page */
function askToJoin(team, { tenants, changed }) {
  const others = tenants.filter((tenant) => tenant.team !== team && tenant.name !== 'models');
  const choices = others.map((tenant) => [tenant.name, tenant.team ? `${tenant.name} (leaves team ${tenant.team})` : tenant.name]);
  ask(`Add a member to team ${team}`, [
    field('Tenant', h('select', { name: 'team', required: true }, options(['', ...choices])),
      'Its tasks and its past usage count for the team at once. No task is stopped.'),
  ], 'Add the member', async ({ team: name }, submission) => {
    const tenant = others.find((other) => other.name === name);
    if (tenant) changed(await saveQuota(tenant, { team, expected: { team: tenant.team ?? null } }, submission).catch(inWords(tenant)));
  });
}

/** @param {Holder} member @param {Page} page */
function askToLeave(member, { changed }) {
  ask(`Take ${member.name} out of team ${member.team}?`, h('p', null, 'It keeps its tasks and its own limits.'), 'Take it out',
    (_, submission) => saveQuota(member, { team: '', expected: { team: member.team } }, submission).then(changed, inWords(member)));
}

/**
 * inWords rewords a conflict, since these dialogs have no field for the team.
 * @param {Holder} tenant
 */
function inWords(tenant) {
  return (/** @type {Fault} */ error) => {
    if (!error.current) throw error;
    const place = error.current.team ? `team ${error.current.team}` : 'no team';
    throw new Error(`Somebody else has changed this meanwhile: ${tenant.name} is now in ${place}. Nothing was saved.`);
  };
}

/** @param {Holder} team @param {Page} page */
async function remove(team, { changed, refuse }) {
  const what = "Its members and their tasks stay. They lose the team's guaranteed quota, and are free of its limit.";
  if (!await sure(`Remove team ${shortName(team)}?`, what, 'Remove the team', { danger: true })) return;
  await call(pathOf(team), { method: 'DELETE' }).then(changed, (error) => refuse(error.message));
}
