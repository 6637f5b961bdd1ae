// @ts-check
// The form for a remote model. Its key goes to a secret of the tenant "models", and is never read back.
import { h } from './vendor/preact.js';
import { useEffect, useState } from './vendor/hooks.js';
import { ask } from './dialogs.js';
import { field, fieldError, options, textInput } from './forms.js';
import { nameField, tenantsField } from './modelfields.js';
import { addModel, changeModel } from './modelsave.js';
import { call, idempotencyKey } from './net.js';

const secretsPath = '/v1/tenants/models/secrets';
const [keptKey, newKey, noKey] = ['(kept)', '(new)', '(none)']; // No secret can have these names.

/**
 * askRemote adds a remote model, or edits the given one.
 * @param {Store} store
 * @param {import('./modelsave.js').Saved} done
 * @param {Api<'Model'>} [model]
 */
export function askRemote(store, done, model) {
  const present = model?.definition;
  const { cache_salt: salt, ...otherParams } = present?.set_params ?? {};
  const withKey = keyStore();
  ask(model ? `Edit ${model.id}` : 'Add a remote model', [
    !model && nameField(),
    field('URL', textInput('url', { required: true, defaultValue: present?.url ?? '' }), 'The base URL, such as https://api.example.com/v1'),
    field('Name at the remote', textInput('upstream_name', { defaultValue: present?.upstream_name ?? '' }), 'By default, the same name as here'),
    h(KeyFields, { present: present && (present.secrets?.[0] ?? '') }),
    tenantsField(store, present?.tenants ?? [], 'Their prompts leave this server, and they share the bill.'),
    field('Prefix cache', h('select', { name: 'set_params' },
      options([['', 'Separate for each tenant'], ['shared', 'Shared: the tenants trust each other']], salt ? 'shared' : ''))),
    h('small', null, 'The server checks the address, the key and the name, and pays for no token.'),
  ], model ? 'Change the model' : 'Add the model', async (entries, submission) => {
    const settings = {
      url: entries.url,
      upstream_name: entries.upstream_name || undefined,
      tenants: JSON.parse(entries.tenants),
      set_params: entries.set_params ? { ...otherParams, cache_salt: salt ?? 'shared' } : otherParams,
    };
    if (settings.tenants.length === 0) throw fieldError('tenants', 'Choose whose prompts may leave this server.');
    const save = (/** @type {string[]} */ secrets) => (model ? changeModel(model, { ...settings, secrets }, submission)
      : addModel({ ...settings, secrets, name: entries.name }, submission));
    if (entries.secrets === newKey) done(await withKey(model?.id ?? entries.name, entries.key, save));
    else done(await save(entries.secrets === noKey ? [] : [entries.secrets]));
  });
}

/**
 * keyStore returns a function that stores a key, and saves a model with it. The secret has a name of its own, so it replaces
 * nobody's, and a wrong key never reaches a model that works.
 */
function keyStore() {
  /** @type {Map<string, string>} The keys of saves whose replies were lost. A model may have them, so they stay. */
  const unsettled = new Map();
  /** @type {(model: string, key: string, save: (secrets: string[]) => Promise<Api<'Model'>>) => Promise<Api<'Model'>>} */
  return async (model, key, save) => {
    const secret = unsettled.get(key) ?? `KEY_${model.replace(/[^a-z0-9]+/gi, '_').slice(0, 64)}_${idempotencyKey().slice(0, 8)}`.toUpperCase();
    await call(`${secretsPath}/${secret}`, { method: 'PUT', body: { value: key } });
    try {
      return await save([secret]);
    } catch (error) {
      const { status = 0 } = /** @type {Fault} */ (error);
      if (status < 400 || status >= 500) unsettled.set(key, secret);
      if (!unsettled.has(key)) await call(`${secretsPath}/${secret}`, { method: 'DELETE' }).catch(() => { /* The refusal matters more. */ });
      throw error;
    }
  };
}

/** @param {{present?: string}} props The secret of the model that is edited; empty if it has none. */
function KeyFields({ present }) {
  const [stored, setStored] = useState(/** @type {string[]} */ ([]));
  const [choice, setChoice] = useState(present === undefined ? newKey : present ? keptKey : noKey);
  useEffect(() => { call(secretsPath).then(({ items }) => setStored(items ?? []), () => { /* The tenant comes with its first secret. */ }); }, []);
  const choices = [...present ? [[keptKey, `Keep ${present}`]] : [], [newKey, 'Enter a new key'], [noKey, 'No key'],
    ...stored.map((name) => [name, `The secret ${name}`])];
  const onChange = (/** @type {{currentTarget: HTMLSelectElement}} */ { currentTarget }) => setChoice(currentTarget.value);
  return [
    field('Key', h('select', { name: 'secrets', value: choice, onChange }, options(choices))),
    choice === newKey && field('New key', textInput('key', { type: 'password', required: true, autocomplete: 'new-password' }),
      'It is stored as a secret, and is never shown again.'),
  ];
}
