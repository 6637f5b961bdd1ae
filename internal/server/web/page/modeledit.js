// The form that corrects a model's source or command and its size, as gpupool models set does.
import { ask } from './dialog.js';
import { el } from './dom.js';
import { modelPath } from './modelactions.js';
import { flagsField, gpusField, joinWords, sourceField, splitWords } from './modelfields.js';
import { call } from './net.js';
import { mayRun } from './roles.js';
import { field } from './widgets.js';

// editButton is for a model that has an engine of its own, and is not in the configuration file.
export function editButton(model, page) {
  const mayEdit = mayRun(page.store.self) && model.definition && !model.fixed && !model.base && !model.targets && !model.remote;
  return mayEdit && el('button', { 'data-key': 'editmodel', onclick: () => askChange(model, page.reload) }, 'Edit');
}

function askChange({ id, definition }, done) {
  const present = { source: definition.source, gpus: definition.gpus ?? '', command: joinWords(definition.command) };
  const command = el('textarea', { name: 'command', rows: 4, required: true, spellcheck: 'false', value: present.command });
  ask(`Edit ${id}`, [
    present.source ? [sourceField(present.source), flagsField(present.command)] : field('Command', command, 'Its engine must listen at $PORT.'),
    gpusField(present.gpus),
    el('small', null, 'An engine that works serves until the new one has answered, and stays if that fails.'),
  ], 'Change the model', async (entries) => {
    const fields = Object.keys(entries).filter((name) => entries[name] !== present[name]);
    if (fields.length === 0) return;
    const spec = { name: id, source: entries.source, gpus: entries.gpus || undefined, command: splitWords(entries.command) };
    await call(`${modelPath(id)}/update`, { method: 'POST', body: { fields, spec } });
    done();
  }, present.source ? {} : { source: 'command' });
}
