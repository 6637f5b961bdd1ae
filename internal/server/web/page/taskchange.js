// The forms that change the time limit or the priority of tasks. change sends a body for each of them.
import { ask, textInput } from './dialog.js';
import { el } from './dom.js';
import { field, options } from './widgets.js';

// askTimeLimit takes the present limit if there is one task, and it has one.
export function askTimeLimit(subject, present, change) {
  const hint = '+2h adds to the limit. 8h, 90 (minutes) or 1-00:00:00 sets the total, and none lifts it.';
  ask(`Time limit of ${subject}`, [
    present && el('p', null, `It is ${present} now.`), field('Time limit', textInput('max_runtime', { required: true }), hint),
  ], 'Change the limit', change);
}

export function askPriority(subject, present, change) {
  const choice = el('select', { name: 'priority' }, options(['high', 'normal', 'low'], present));
  ask(`Priority of ${subject}`, field('Priority', choice, 'High priority that you set goes before fair share. It preempts no other tenant.'),
    'Change the priority', change);
}
