// The endpoint's URL, and a first request to copy.
import { el, fill } from './dom.js';
import { card, codeBlock, options } from './widgets.js';

const snippets = {
  curl(url, model) {
    const body = JSON.stringify({ model, messages: [{ role: 'user', content: 'Hello' }] });
    return `curl ${url}/chat/completions \\
  -H "Authorization: Bearer $GPUPOOL_KEY" -H 'Content-Type: application/json' \\
  -d '${body.replaceAll("'", "'\\''")}'`;
  },
  Python: (url, model) => `import os
from openai import OpenAI

client = OpenAI(base_url="${url}", api_key=os.environ["GPUPOOL_KEY"])
reply = client.chat.completions.create(model=${JSON.stringify(model)}, messages=[{"role": "user", "content": "Hello"}])
print(reply.choices[0].message.content)`,
};

export function exampleRequest(language, model) { return snippets[language](`${location.origin}/v1`, model); }

export function modelConnect(names) {
  const example = el('div');
  const choice = (label, values) => el('select', { 'aria-label': label, onchange: write }, options(values));
  const language = choice('Language of the example', Object.keys(snippets));
  const model = choice('Model of the example', names.length ? names : ['MODEL']);
  function write() { fill(example, codeBlock(exampleRequest(language.value, model.value), language.value)); }
  write();
  return card('OpenAI base URL', codeBlock(`${location.origin}/v1`), el('h3', null, 'Example, with your key in GPUPOOL_KEY'),
    el('div', { class: 'row' }, language, model), example);
}
