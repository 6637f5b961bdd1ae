// @ts-check
// A task's log, with the choice of a gang's member and of an attempt.
import { h } from './vendor/preact.js';
import { useState } from './vendor/hooks.js';
import { options } from './forms.js';
import { lastBytes, Log } from './log.js';
import { call } from './net.js';
import { address } from './place.js';
import { hasEnded } from './taskwords.js';
import { usePoll } from './view.js';

/** @param {{task: Api<'Task'>, onText: (text: string) => void}} props onText gets only the latest attempt. */
export function TaskLog({ task, onText }) {
  const { id, gang = 1, epoch, state } = task;
  const [member, setMember] = useState(String(task.exit?.failed_member ?? 0));
  const [wanted, setAttempt] = useState('');
  const { value: attempts = [] } = usePoll(60000, async () => {
    /** @type {Api<'Attempts'> | false} */
    const answer = epoch > 1 && await call(address(`/v1/tasks/${id}/attempts`, { member }));
    return answer ? answer.items ?? [] : [];
  }, [epoch, state, member]);
  const attempt = attempts.includes(Number(wanted)) ? wanted : '';
  const earlier = attempts.slice(0, -1).reverse().map((n) => [String(n), `attempt ${n}`]);
  return h(Log, {
    path: ({ tail, search }) => address(`/v1/tasks/${id}/logs`, { member, attempt, search, tail, tail_bytes: tail && lastBytes }),
    fileName: `task-${id}${gang > 1 ? `-member-${member}` : ''}${attempt && `-attempt-${attempt}`}.log`,
    growing: !hasEnded(task) && !attempt,
    version: state,
    onText: attempt ? undefined : onText,
    controls: [
      gang > 1 && choice('Member', member, setMember, Array.from({ length: gang }, (_, i) => [String(i), `member ${i}`])),
      earlier.length > 0 && choice('Attempt', attempt, setAttempt, [['', `attempt ${attempts.at(-1)} (latest)`], ...earlier]),
    ],
  }, earlier.length > 0 && h('p', { class: 'dim attempts' }, 'This task has run more than once. Each attempt has a log of its own.'));
}

/** @param {string} label @param {string} value @param {(value: string) => void} choose @param {string[][]} choices */
function choice(label, value, choose, choices) {
  const onChange = (/** @type {{currentTarget: HTMLSelectElement}} */ event) => choose(event.currentTarget.value);
  return h('select', { 'aria-label': label, value, onChange }, options(choices));
}
