// The buttons of a task or a sweep. The page offers what makes sense in a state, and the server decides what it allows.
import { sure } from './dialog.js';
import { el } from './dom.js';
import { call } from './net.js';
import { address, go } from './place.js';
import { hasEnded } from './taskwords.js';
import { field } from './widgets.js';
import { count } from './words.js';

const runsProgram = (task) => task.state === 'running' && task.command;
const stopping = 'A running task gets SIGTERM, and SIGKILL after its grace period.';

const actions = [
  { name: 'hold', text: 'Hold', when: (task) => task.state === 'queued' && !task.held },
  { name: 'release', text: 'Release', when: (task) => task.state === 'queued' && task.held },
  { name: 'park', text: 'Park', when: runsProgram, warning: 'The task is suspended, and its GPUs are lent to others until it is woken.' },
  { name: 'wake', text: 'Wake', when: (task) => task.state === 'parked' },
  { name: 'resize', text: 'Resize', when: runsProgram, warning: 'It is resized in place if possible, and otherwise restarted, if it allows that.' },
  { name: 'preempt', text: 'Requeue', when: (task) => task.state === 'running', warning: 'The task is stopped and queued again. Work since its last checkpoint is lost.' },
  { name: 'rerun', text: 'Rerun', when: (task) => hasEnded(task) && task.command && !task.rerun_as },
  { name: 'cancel', text: 'Stop', when: (task) => !hasEnded(task), warning: `The task is cancelled for good. ${stopping}` },
];

// taskButtons writes the server's objection into refusal, or else calls done.
export function taskButtons(task, refusal, done) {
  return actions.filter((action) => action.when(task)).map((action) => button(action, task, refusal, done));
}

export function sweepButtons({ task, progress }, refusal, done) {
  const unfinished = progress.running + progress.waiting;
  return [
    progress.failed > (progress.cancelled ?? 0) && { name: 'rerun', text: 'Rerun failed tasks' },
    unfinished > 0 && { name: 'cancel', text: 'Stop', warning: `This cancels ${count(unfinished, 'task')} for good. ${stopping}` },
  ].filter(Boolean).map((action) => button({ ...action, array: true }, task, refusal, done));
}

function button({ name, text, warning, array }, task, refusal, done) {
  const cancels = name === 'cancel';
  const subject = array ? 'sweep' : 'task';
  async function act() {
    const size = name === 'resize' ? el('input', { required: true, autocomplete: 'off', placeholder: '4, 0.5 or auto' }) : null;
    const content = [el('p', null, warning), size && field('GPUs per member', size)];
    const title = `${text} ${subject} ${array ? task.array : task.id}${task.name ? ` (${task.name.slice(0, 60)})` : ''}?`;
    if (warning && !await sure(title, content, `${text} the ${subject}`, { danger: cancels })) return;
    refusal.textContent = '';
    try {
      const answer = await call(address(`/v1/tasks/${task.id}${cancels ? '' : `/${name}`}`, { array }),
        { method: cancels ? 'DELETE' : 'POST', body: size ? { gpus: size.value.trim() } : undefined });
      if (name !== 'rerun') done();
      else go(array && answer.task.array ? `/tasks?array=${answer.task.array}` : `/tasks/${answer.task.id}`);
    } catch (error) {
      refusal.textContent = error.message;
    }
  }
  return el('button', { class: cancels && 'danger', 'data-key': `do-${name}`, 'data-do': name, onclick: act }, text);
}
