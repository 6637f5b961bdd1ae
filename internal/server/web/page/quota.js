// @ts-check
// The form that sets the quota of a tenant, a team or the defaults, as gpupool quota set does.
import { h } from './vendor/preact.js';
import { ask } from './dialogs.js';
import { field, fieldError, options, textInput } from './forms.js';
import { call } from './net.js';
import { clock, num } from './words.js';

/** @typedef {Api<'Tenant'>} Holder A tenant, a team or the defaults. */
/** @typedef {(answer: Holder) => void} Done */

export const defaultsName = '*';
const teamPrefix = 'team/';

const settings = /** @type {const} */ ([
  { key: 'limit_gpus', label: 'Quota limit', hint: 'The most GPUs at once, such as 4 or 1/2, or none.' },
  { key: 'guarantee_gpus', label: 'Guaranteed quota', hint: 'GPUs that it can reclaim by preemption.' },
  { key: 'weight', label: 'Weight', hint: 'Its part of the fair share. The default is 1.' },
  { key: 'max_running', label: 'Most running tasks', hint: '' },
  { key: 'max_waiting', label: 'Most queued tasks', hint: '' },
]);

/** @param {{name: string}} holder */
export function isTeam({ name }) { return name.startsWith(teamPrefix); }

/** @param {{name: string}} holder */
export function shortName({ name }) { return name.replace(teamPrefix, ''); }

/** @param {{name: string}} holder */
export function pathOf(holder) { return `/v1/${isTeam(holder) ? 'teams' : 'tenants'}/${encodeURIComponent(shortName(holder))}`; }

/** @param {Holder} holder */
function temporarySettings(holder) { return settings.filter(({ key }) => holder.then && (holder.then[key] ?? 0) !== holder[key]); }

/** @param {Holder} holder */
function hasTemporaryTeam({ then, team = '' }) { return then?.team !== undefined && then.team !== team; }

/**
 * temporaryText says when a temporary quota ends, and what follows.
 * @param {Holder} holder
 */
export function temporaryText(holder) {
  const { until, then } = holder;
  if (!until || !then) return '';
  const changes = temporarySettings(holder).map(({ key, label }) => `${label.toLowerCase()} ${then[key] ? num(then[key]) : 'none'}`);
  if (hasTemporaryTeam(holder)) changes.push(then.team ? `team ${then.team}` : 'no team');
  return `temporary until ${clock(until)}${changes.length ? `, then ${changes.join(', ')}` : ''}`;
}

/** @param {(typeof settings)[number]} setting @param {string} text */
function amount({ key, label }, text) {
  if (/^(|none|unlimited)$/i.test(text)) return 0;
  const [, number, divisor = 1] = text.match(/^(\d*\.?\d+)(?:\/([1-9]\d*))?$/) ?? [];
  if (!number) throw fieldError(key, `${label}: expected a number such as 4, 0.5 or 1/7, or none, got "${text}"`);
  return Number(number) / Number(divisor);
}

/**
 * @param {import('./forms.js').Entries} entries
 * @returns {Api<'TenantSpec'>}
 */
function amounts(entries) {
  return Object.fromEntries(settings.filter(({ key }) => key in entries).map((setting) => [setting.key, amount(setting, entries[setting.key])]));
}

/**
 * @param {boolean} ofTeam
 * @param {(key: (typeof settings)[number]['key']) => {defaultValue?: string, placeholder?: string}} attributes
 */
function amountFields(ofTeam, attributes) {
  return h('div', { class: 'fields pairs' }, settings.filter(({ key }) => !ofTeam || key !== 'max_waiting')
    .map(({ key, label, hint }) => field(label, textInput(key, attributes(key)), hint)));
}

/** @param {string[]} teams @param {string} [present] */
function teamField(teams, present = '') {
  return teams.length > 0 && field('Team', h('select', { name: 'team' }, options([['', 'none'], ...teams], present)),
    'A member has no guaranteed quota of its own.');
}

/**
 * saveQuota changes only the settings that the body has, and is refused if the holder was removed meanwhile.
 * @param {Holder} holder
 * @param {Api<'TenantSpec'>} body
 * @param {import('./forms.js').Submission} submission
 * @returns {Promise<Holder>}
 */
export async function saveQuota(holder, body, { headers }) {
  const fields = Object.keys(body.expected ?? {}).join();
  const expected = { ...body.expected, name: holder.name };
  return call(pathOf(holder), { method: 'PUT', body: { ...body, fields, expected }, headers }).catch((/** @type {Fault} */ error) => {
    throw error.current && 'name' in error.current ? new Error(`Somebody else has removed ${holder.name} meanwhile. Nothing was saved.`) : error;
  });
}

/** @param {Holder} holder @param {string[]} teams @param {Done} done */
export function askQuota(holder, teams, done) {
  const { name, configured } = holder;
  const isDefaults = name === defaultsName;
  const endHint = configured ? 'It is set in the configuration file, so a change here must have an end.' : 'Leave it empty for a lasting change.';
  ask(isDefaults ? 'Default quota' : `Quota of ${isTeam(holder) ? 'team ' : ''}${shortName(holder)}`, [
    isDefaults && h('p', null, 'It applies at once to every tenant that has no quota of its own, and to new ones.'),
    holder.until && h('p', { class: 'note' }, `It is ${temporaryText(holder)}. To move that end, give only a new one.`),
    amountFields(isTeam(holder), (key) => ({ defaultValue: String(holder[key] || '') })),
    !isDefaults && !isTeam(holder) && name !== 'models' && teamField(teams, holder.team),
    !isDefaults && field('Until', textInput('until', { type: 'datetime-local', required: configured }), `What you change returns then. ${endHint}`),
    h('small', null, 'A lower limit stops no running task.'),
  ], 'Set the quota', async (entries, submission) => {
    const values = { ...amounts(entries), team: entries.team };
    /** @type {Api<'TenantSpec'> & {expected: object}} */
    let body = submission.patch(holder, values);
    if (entries.until && Object.keys(body.expected).length === 0) {
      const keys = [...temporarySettings(holder).map(({ key }) => key), ...hasTemporaryTeam(holder) ? /** @type {const} */ (['team']) : []];
      if (keys.length === 0) throw fieldError('until', 'Until: change a setting too, which then returns at that time.');
      const present = Object.fromEntries(keys.map((key) => [key, holder[key] ?? '']));
      body = { ...present, expected: present };
    }
    if (Object.keys(body.expected).length === 0) return;
    if (entries.until) body.until = new Date(entries.until).toISOString();
    // For the models, a guarantee of 0 turns their floor off, and none brings the default back.
    if (name === 'models' && submission.edited('guarantee_gpus')) body.zero_guarantee = entries.guarantee_gpus === '0';
    done(await saveQuota(holder, body, submission));
  });
}

/**
 * askNew creates a tenant or a team, and never changes one that exists.
 * @param {'tenant' | 'team'} kind
 * @param {{defaults?: Holder, teams?: string[]}} known
 * @param {Done} done
 */
export function askNew(kind, { defaults, teams = [] }, done) {
  ask(`Add a ${kind}`, [
    field('Name', textInput('name', { required: true })),
    amountFields(kind === 'team', (key) => ({ placeholder: defaults?.[key] ? `the default: ${num(defaults[key])}` : '' })), teamField(teams),
  ], `Add the ${kind}`, async (entries, submission) => {
    const { name } = entries;
    if (name === defaultsName) throw fieldError('name', 'Name: * stands for the defaults. Change those with Default quota on the Tenants page.');
    if (/^\.\.?$/.test(name)) throw fieldError('name', 'Name: expected more than dots.'); // No URL could carry it to the server.
    const { expected, ...values } = submission.patch({}, { ...amounts(entries), team: entries.team });
    const path = `/v1/${kind}s/${encodeURIComponent(name)}`;
    /** @type {Api<'TenantSpec'>} */
    const body = { ...values, fields: Object.keys(expected).join() || (kind === 'team' ? 'weight' : ''), expected: { name: null } };
    done(await call(path, { method: 'PUT', body, headers: submission.headers }).catch((/** @type {Fault} */ error) => {
      if (error.current) throw fieldError('name', `The ${kind} ${name} exists. Close this form, and set its quota.`);
      throw Object.assign(error, { message: error.message.replace('; or * for the defaults', '') });
    }));
  });
}
