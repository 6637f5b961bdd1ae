// @ts-check
// A task's page. It leads with the log and the GPU use, or with the reason why the task is not running.
import { h } from './vendor/preact.js';
import { useEffect, useRef, useState } from './vendor/hooks.js';
import { call, history } from './net.js';
import { addressAtStart, isNotebook, notebookCard, serverAddress } from './notebook.js';
import { maySubmit } from './roles.js';
import { submissionNotes } from './submit.js';
import { sweepProgress } from './sweep.js';
import { taskButtons } from './taskactions.js';
import { borrowedNote, detailsCard, historyCard, reasonCard } from './taskdetails.js';
import { TaskLog } from './tasklog.js';
import { useCard } from './taskuse.js';
import { hasEnded, taskName } from './taskwords.js';
import { badge, banner, card, link } from './ui.js';
import { Slot, usePoll, useTopics } from './view.js';

/** @param {ViewProps} props */
export function TaskPage({ store, at }) {
  const [refusal, setRefusal] = useState('');
  const [server, setServer] = useState(/** @type {ReturnType<typeof serverAddress>} */ (undefined)); // what the task has printed
  const past = useRef(/** @type {Api<'Event'>[] | null} */ (null));
  const poller = usePoll(3000, async () => {
    /** @type {[Api<'Explanation'>, Api<'UseHistory'>, Api<'Event'>[]]} */
    const [explained, use, events] = await Promise.all([
      call(`/v1/tasks/${at.task}/explain`), call(`/v1/tasks/${at.task}/use`), past.current ?? history(at.task),
    ]);
    past.current = [...events, ...store.events.filter((event) => event.task === at.task && event.seq > (events.at(-1)?.seq ?? 0))];
    return { explained, use, events: past.current };
  });
  useTopics(store, ['tasks'], poller.soon);

  const shown = poller.value?.explained.task;
  const mayServe = Boolean(shown?.command && shown.started && !hasEnded(shown) && isNotebook(shown));
  useEffect(() => {
    if (!shown || !mayServe) return;
    addressAtStart(shown.id).then((found) => setServer((later) => later ?? found), () => { /* The log shows the same error. */ });
  }, [mayServe]);
  if (!poller.value || !shown) return poller.fault;

  const { explained, use, events } = poller.value;
  const name = taskName(shown) + (shown.array ? `[${shown.index}]` : '');
  document.title = `${name}: ${shown.state} · gpupool`;
  const onText = (/** @type {string} */ text) => setServer((earlier) => serverAddress(text) ?? earlier);
  return [
    poller.fault, banner(refusal, 'says'),
    h(Slot, { into: at.title }, h('span', { class: 'clip', title: name }, name), ' ', h('small', null, `#${shown.id}`), ' ', badge(shown.state)),
    h(Slot, { into: at.tools }, maySubmit(store.self) && taskButtons(explained, store.self, { refuse: setRefusal, done: poller.now })),
    h('div', { class: 'twocolumns taskpage' },
      h('div', { class: 'column' }, submissionNotes(store, shown.id, false), borrowedNote(shown), reasonCard(explained),
        notebookCard(shown, server, store.self), shown.command && shown.epoch > 0 && h(TaskLog, { task: shown, onText })),
      h('div', { class: 'column' }, useCard(shown, use),
        explained.array && card(link(`/tasks?array=${shown.array}`, null, 'Its sweep'), sweepProgress(explained.array)),
        detailsCard(explained, store.self)),
      h('div', { class: 'column' }, historyCard(events))),
  ];
}
