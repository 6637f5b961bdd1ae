// The advice on contexts: which models use little of theirs, what that costs, and how to shorten them.
import { el, link, table } from './dom.js';
import { modelAddress } from './place.js';
import { card, codeBlock } from './widgets.js';
import { count, num, span } from './words.js';

const columns = [
  { name: 'Model', cell: (m) => link(modelAddress(m.model), { 'data-key': `context-${m.model}` }, m.model) },
  { name: 'Context', class: 'n', cell: (m) => num(m.context_length) },
  { name: 'Longest request', class: 'n', cell: (m) => num(m.longest_request) },
  { name: 'Requests', class: 'n', cell: (m) => num(m.requests) },
  { name: 'In the last', class: 'n', cell: (m) => span(m.period_s) },
];

export function contextsCard(advice) {
  const commands = advice.models.map((m) => m.command).filter(Boolean);
  return card('Shorter contexts would save GPUs',
    el('p', null, `These models use little of their contexts. With shorter ones, pool ${advice.pool} would need about `,
      `${count(advice.needed_gpus_if_shorter, 'GPU')} instead of ${num(advice.needed_gpus)}.`),
    table(`Contexts in pool ${advice.pool}, in tokens`, columns, advice.models),
    el('p', null, 'A prompt beyond the new context would be refused, and an answer may end early. To shorten them:'),
    commands.length > 0 && codeBlock(commands.join('\n')),
    advice.models.filter((m) => m.edit).map((m) => el('p', { class: 'note' }, m.edit)));
}
