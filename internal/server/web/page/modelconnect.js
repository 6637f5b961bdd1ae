// @ts-check
// The endpoint's URL, and a first request to copy.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { options } from './forms.js';
import { card, codeBlock } from './ui.js';

/** @type {Record<string, [string, object]>} */
const requestsByKind = {
  chat: ['chat/completions', { messages: [{ role: 'user', content: 'Hello' }] }],
  completion: ['completions', { prompt: 'Hello' }],
  embedding: ['embeddings', { input: 'Hello' }],
  reranking: ['rerank', { query: 'Hello', documents: ['Hi', 'Bye'] }],
};

/**
 * Each call takes the model's name as a literal. OpenAI's SDK has no method for reranking.
 * @type {Record<string, (model: string) => string>}
 */
const pythonByKind = {
  chat: (model) => `reply = client.chat.completions.create(model=${model}, messages=[{"role": "user", "content": "Hello"}])
print(reply.choices[0].message.content)`,
  completion: (model) => `reply = client.completions.create(model=${model}, prompt="Hello")
print(reply.choices[0].text)`,
  embedding: (model) => `reply = client.embeddings.create(model=${model}, input="Hello")
print(reply.data[0].embedding)`,
  reranking: (model) => `reply = client.post("/rerank", cast_to=object, body={"model": ${model}, "query": "Hello", "documents": ["Hi", "Bye"]})
print(reply["results"])`,
};

/** @type {Record<string, (url: string, model: string, kind: string) => string>} */
const snippets = {
  curl(url, model, kind) {
    const [route, fields] = requestsByKind[kind] ?? requestsByKind.chat;
    const body = JSON.stringify({ model, ...fields });
    return `curl ${url}/${route} \\
  -H "Authorization: Bearer $GPUPOOL_KEY" -H 'Content-Type: application/json' \\
  -d '${body.replaceAll("'", "'\\''")}'`;
  },
  Python: (url, model, kind) => `import os
from openai import OpenAI

client = OpenAI(base_url="${url}", api_key=os.environ["GPUPOOL_KEY"])
${(pythonByKind[kind] ?? pythonByKind.chat)(JSON.stringify(model))}`,
};

/** @param {string} language @param {string} model */
export function exampleRequest(language, model, kind = 'chat') { return snippets[language](`${location.origin}/v1`, model, kind); }

/** @param {{models: Api<'Model'>[]}} props */
export function ModelConnect({ models }) {
  const [language, setLanguage] = useState('curl');
  const [chosen, setChosen] = useState('');
  const { id = 'MODEL', kind } = models.find((model) => model.id === chosen) ?? models.at(0) ?? {};
  /** @type {(label: string, values: string[], value: string, choose: (value: string) => void) => Content} */
  const choice = (label, values, value, choose) => h('select', {
    'aria-label': label, value, onChange: (/** @type {{currentTarget: HTMLSelectElement}} */ { currentTarget }) => choose(currentTarget.value),
  }, options(values));
  return card('OpenAI base URL', codeBlock(`${location.origin}/v1`), h('h3', null, 'Example, with your key in GPUPOOL_KEY'),
    h('div', { class: 'row' }, choice('Language of the example', Object.keys(snippets), language, setLanguage),
      choice('Model of the example', models.length ? models.map((model) => model.id) : [id], id, setChosen)),
    codeBlock(exampleRequest(language, id, kind), language));
}
