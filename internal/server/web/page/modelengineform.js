// @ts-check
// The forms for a model with an engine of its own. The server downloads a source, and the catalogue shows the progress.
import { h } from './vendor/preact.js';
import { ask } from './dialogs.js';
import { field, fieldError, options, textInput } from './forms.js';
import { addModel, changeModel } from './modelsave.js';

/** @param {import('./modelsave.js').Saved} done */
export function askNewModel(done) {
  ask('Add a model', [
    sourceField(),
    field('Name', textInput('name'), 'What requests call it. The default is the source.'),
    gpusField(),
    flagsField(),
    fp8Field(),
  ], 'Add the model', async (entries, submission) => {
    const { source, name } = entries;
    done(await addModel({ source, name: name || defaultName(source) || source, ...engineSettings(entries) }, submission));
  });
}

/** @param {Api<'Model'>} model @param {import('./modelsave.js').Saved} done */
export function askModelChange(model, done) {
  const { source, gpus, command, fp8 } = model.definition ?? {};
  const words = joinWords(command ?? []);
  const wholeCommand = h('textarea', { name: 'command', rows: 4, required: true, spellcheck: false, defaultValue: words });
  ask(`Edit ${model.id}`, [
    source ? [sourceField(source), flagsField(words, model.fit?.engine)] : field('Command', wholeCommand, 'Its engine must listen at $PORT.'),
    gpusField(gpus ?? ''),
    fp8Field(Boolean(fp8)),
    h('small', null, 'An engine that works serves until the new one has answered, and stays if that fails.'),
  ], 'Change the model', async (entries, submission) => {
    done(await changeModel(model, { ...source && { source: entries.source }, ...engineSettings(entries) }, submission));
  }, source ? {} : { source: 'command' });
}

/** @param {import('./forms.js').Entries} entries */
function engineSettings({ gpus, command, fp8 }) { return { gpus: gpus || undefined, command: splitWords(command), fp8: Boolean(fp8) }; }

/**
 * defaultName is the name that gpupool models add gives: the repository with its quantisation, or the file's name.
 * @param {string} source
 */
function defaultName(source) {
  if (source.startsWith('/')) return source.split('/').filter(Boolean).at(-1)?.replace(/\.gguf$/, '');
  const path = source.replace(/^(https?:\/\/[^/]+|hf:\/|(hf|huggingface)\.co)\//, '');
  return path.split('/').slice(0, 2).join('/').replace(/@[^:]*/, '').replace(/\.gguf$/, '');
}

/** @param {string} [defaultValue] */
function sourceField(defaultValue) {
  return field('Source', textInput('source', { required: true, defaultValue }),
    'A Hugging Face ID or URL, such as Qwen/Qwen3-8B, or an absolute path on the server');
}

/** @param {string} [defaultValue] */
function gpusField(defaultValue) {
  return field('GPUs', textInput('gpus', { defaultValue }), '2, 1/7 or 20GiB. By default it is sized from its files.');
}

function fp8Field(isOn = false) {
  return field('FP8', h('select', { name: 'fp8' }, options([['', 'No'], ['yes', 'Quantise the weights as they load']], isOn ? 'yes' : '')),
    'For vLLM and SGLang. It saves memory, and changes outputs.');
}

/** @type {Record<string, string | undefined>} */
const exampleFlags = { vllm: '--max-model-len 16384', 'llama.cpp': '--ctx-size 16384', sglang: '--context-length 16384' };

/**
 * flagsField names the engine of each example, since another engine's flag stops a start.
 * @param {string} [defaultValue]
 * @param {string} [engine]
 */
function flagsField(defaultValue, engine = '') {
  const hint = exampleFlags[engine] ? `For ${engine}, such as ${exampleFlags[engine]}`
    : `For a GGUF, those of llama.cpp, such as ${exampleFlags['llama.cpp']}. For vLLM, such as ${exampleFlags.vllm}`;
  return field('Engine flags', textInput('command', { defaultValue }), hint);
}

const quoted = /"([^"]*)"|'([^']*)'/g;

/**
 * splitWords splits the field "command" at spaces outside quotes, as a shell does.
 * @param {string} text
 */
function splitWords(text) {
  if (/["']/.test(text.replace(quoted, ''))) throw fieldError('command', 'A quotation mark is not closed.');
  return (text.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? []).map((word) => word.replace(quoted, '$1$2'));
}

/** @param {string[]} words */
function joinWords(words) {
  return words.map((word) => (/^[^\s"']+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`)).join(' ');
}
