// The forms with which an operator cordons, drains and uncordons GPUs.
import { ask, textInput } from './dialog.js';
import { el } from './dom.js';
import { call } from './net.js';
import { mayRun } from './roles.js';
import { field, options } from './widgets.js';

const actions = [['cordon', 'Cordon: running tasks go on, and no new ones start'], ['drain', 'Drain: running tasks are stopped and requeued']];

function judge(gpu, action, reason) { return call(`/v1/gpus/${gpu.gpu}/${action}`, { method: 'POST', body: { reason } }); }

// selectGPUs reads numbers, ranges, UUIDs, a host's name and "all", as the command line does.
function selectGPUs(text, gpus) {
  return text.split(/[\s,]+/).filter(Boolean).flatMap((word) => {
    const [, first, last = first] = word.match(/^(\d+)(?:-(\d+))?$/) ?? [];
    const found = gpus.filter((gpu) => ['all', gpu.host, gpu.id].includes(word) || gpu.gpu >= first && gpu.gpu <= last);
    if (found.length === 0) throw new Error(`GPUs: expected some of ${gpus.map((gpu) => gpu.gpu).join(', ')}, a range or all, got "${word}"`);
    return found;
  });
}

// cordonButton offers the GPUs of one host, or a single one.
export function cordonButton(gpus, self, done) {
  const onclick = () => ask(gpus.length > 1 ? `Take GPUs of ${gpus[0].host} out of service` : `Take GPU ${gpus[0].gpu} out of service`, [
    gpus.length > 1 && field('GPUs', textInput('gpus', { required: true }), `Such as ${gpus[0].gpu}, ${gpus[0].gpu}-${gpus[1].gpu} or all`),
    field('Action', el('select', { name: 'action' }, options(actions)), 'A drained task loses its work since its last checkpoint.'),
    field('Reason', textInput('reason'), 'Users see it beside the GPU.'),
  ], 'Take out of service', async ({ gpus: text = 'all', action, reason }) => {
    for (const gpu of new Set(selectGPUs(text, gpus))) await judge(gpu, action, reason);
    done();
  });
  return mayRun(self) && el('button', { class: 'link', 'data-key': `cordon-${gpus[0].gpu}`, onclick }, 'Cordon or drain');
}

// uncordonButton is left out for a GPU with a fault, which stays out of service until that is fixed.
export function uncordonButton(gpu, self, done) {
  const precaution = gpu.driver?.precaution;
  const warning = precaution ? ` This overrules a precaution (${gpu.driver.why}): tasks may fail or hang until the machine is rebooted.` : '';
  const onclick = () => ask(`Uncordon GPU ${gpu.gpu}`, el('p', null, `New tasks can start on it again.${warning}`), 'Uncordon', () => judge(gpu, 'uncordon').then(done));
  const takenOut = ['cordoned', 'draining', 'drained'].includes(gpu.health) && (!gpu.mend || precaution);
  return mayRun(self) && takenOut && el('button', { class: 'link', 'data-key': `uncordon-${gpu.gpu}`, onclick }, 'Uncordon');
}
