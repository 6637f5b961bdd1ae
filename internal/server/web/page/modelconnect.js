// The endpoint's URL, and a first request to copy.
import { el } from './dom.js';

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

export function modelConnect(names) {
  const url = `${location.origin}/v1`;
  const address = el('code', null, url);
  const code = el('pre', { tabindex: 0 });
  const choice = (label, values) => el('select', { 'aria-label': label, onchange: write }, values.map((value) => el('option', { value }, value)));
  const language = choice('Language of the example', Object.keys(snippets));
  const model = choice('Model of the example', names);
  function write() { code.textContent = snippets[language.value](url, model.value); }
  write();
  return el('div', { class: 'connect' }, el('div', { class: 'row' }, el('span', { class: 'dim' }, 'OpenAI base URL'), address, copyButton('Copy URL', address)),
    el('details', null, el('summary', { 'data-key': 'example' }, 'Example request'), el('div', { class: 'row' }, language, model, copyButton('Copy example', code)), code,
      el('p', { class: 'dim' }, 'Set GPUPOOL_KEY to a key from ', el('code', null, 'gpupool tokens create --role inference'), '.')));
}

function copyButton(label, source) {
  const button = el('button', { 'data-key': label, onclick: copy }, label);
  function copy() { // navigator.clipboard does not exist on a page that is served over plain HTTP.
    getSelection().selectAllChildren(source);
    button.textContent = document.execCommand('copy') ? 'Copied' : 'Press Ctrl+C';
    setTimeout(() => { button.textContent = label; }, 2000);
  }
  return button;
}
