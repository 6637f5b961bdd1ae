// @ts-check
// The advice on contexts: which models use little of theirs, what that costs, and how to shorten them.
import { h } from './vendor/preact.js';
import { modelAddress } from './place.js';
import { card, codeBlock, link, table } from './ui.js';
import { count, num, span } from './words.js';

/** @type {import('./ui.js').Column<Api<'ModelShorterContext'>>[]} */
const columns = [
  { name: 'Model', cell: (m) => link(modelAddress(m.model), { 'data-key': `context-${m.model}` }, m.model) },
  { name: 'Context', class: 'n', cell: (m) => num(m.context_length) },
  { name: 'Longest request', class: 'n', cell: (m) => num(m.longest_request) },
  { name: 'Requests', class: 'n', cell: (m) => num(m.requests) },
  { name: 'In the last', class: 'n', cell: (m) => span(m.period_s) },
];

/** @param {Api<'ModelContextAdvice'>} advice */
export function contextsCard(advice) {
  const commands = advice.models.map((m) => m.command).filter(Boolean);
  return card('Shorter contexts would save GPUs',
    h('p', null, `These models use little of their contexts. With shorter ones, pool ${advice.pool} would need about `,
      `${count(advice.needed_gpus_if_shorter, 'GPU')} instead of ${num(advice.needed_gpus)}.`),
    table(`Contexts in pool ${advice.pool}, in tokens`, columns, advice.models),
    h('p', null, 'A prompt beyond the new context would be refused, and an answer may end early. To shorten them:'),
    commands.length > 0 && codeBlock(commands.join('\n')),
    advice.models.filter((m) => m.edit).map((m) => h('p', { class: 'note' }, m.edit)));
}
