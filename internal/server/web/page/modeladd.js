// The form that adds a model by its source. The server downloads it, and the catalogue shows the progress.
import { ask, textInput } from './dialog.js';
import { el } from './dom.js';
import { call } from './net.js';
import { field, meter } from './widgets.js';
import { mib } from './words.js';

// defaultName is the name that gpupool models add gives: the repository with its quantisation, or the file's name.
function defaultName(source) {
  if (source.startsWith('/')) return source.split('/').filter(Boolean).at(-1)?.replace(/\.gguf$/, '');
  const path = source.replace(/^(https?:\/\/[^/]+|hf:\/|(hf|huggingface)\.co)\//, '');
  return path.split('/').slice(0, 2).join('/').replace(/@[^:]*/, '').replace(/\.gguf$/, '');
}

// splitWords splits at spaces outside quotes, as a shell does.
function splitWords(text) {
  return (text.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? []).map((word) => word.replace(/"([^"]*)"|'([^']*)'/g, '$1$2'));
}

export function addModelButton(done) {
  const onclick = () => ask('Add a model', [
    field('Source', textInput('source', { required: true }), 'A Hugging Face ID or URL, such as Qwen/Qwen3-8B, or an absolute path on the server'),
    field('Name', textInput('name'), 'What requests call it. The default is the source.'),
    field('GPUs', textInput('gpus'), '2, 1/7 or 20GiB. By default it is sized from its files.'),
    field('Engine flags', textInput('command'), 'Such as --max-model-len 16384'),
  ], 'Add the model', async ({ source, name, gpus, command }) => {
    const body = { source, name: name || defaultName(source), gpus: gpus || undefined, command: splitWords(command) };
    const { data } = await call('/v1/models', { headers: { 'Gpupool-View': 'manage' } });
    if (data.some((model) => model.id === body.name)) throw new Error(`A model named ${body.name} exists, and would be replaced: choose another name.`);
    await call('/v1/models', { method: 'PUT', body });
    done();
  });
  return el('button', { class: 'main', 'data-key': 'addmodel', onclick }, 'Add a model');
}

// reasonOrProgress draws a download as a bar. The server passes on the last line that the download has printed.
export function reasonOrProgress({ reason }) {
  const [, done, total] = reason?.match(/downloaded (\d+) of ([1-9]\d*) MiB$/) ?? [];
  if (total) return meter(done / total, `${mib(Number(done))} of ${mib(Number(total))} downloaded`);
  return reason && el('small', { class: 'twolines', title: reason }, reason);
}
