// @ts-check
// The forms with which an operator cordons, drains and uncordons GPUs.
import { h } from './vendor/preact.js';
import { ask } from './dialogs.js';
import { field, fieldError, options, textInput } from './forms.js';
import { call } from './net.js';
import { mayRun } from './roles.js';

const actions = [['cordon', 'Cordon: running tasks go on, and no new ones start'], ['drain', 'Drain: running tasks are stopped and requeued']];

/**
 * judge acts on all GPUs in one step, so that no task starts on some of them meanwhile. It throws if any was refused.
 * @param {Api<'GPU'>[]} gpus
 * @param {string} action
 * @param {string | undefined} reason
 * @param {() => void} done
 */
async function judge(gpus, action, reason, done) {
  const { refused } = await call(`/v1/gpus/${action}`, { method: 'POST', body: { gpus: [...new Set(gpus.map((gpu) => String(gpu.gpu)))], reason } });
  done();
  if (refused) throw new Error(refused.join('; '));
}

/**
 * selectGPUs reads numbers, ranges, UUIDs, a host's name and "all", as the command line does.
 * @param {string} text
 * @param {Api<'GPU'>[]} gpus
 */
function selectGPUs(text, gpus) {
  return text.split(/[\s,]+/).filter(Boolean).flatMap((word) => {
    const [, first, last = first] = word.match(/^(\d+)(?:-(\d+))?$/) ?? [];
    const found = gpus.filter((gpu) => ['all', gpu.host, gpu.id].includes(word) || gpu.gpu >= Number(first) && gpu.gpu <= Number(last));
    if (found.length > 0) return found;
    throw fieldError('gpus', `GPUs: expected some of ${gpus.map((gpu) => gpu.gpu).join(', ')}, a range or all, got "${word}"`);
  });
}

/** @param {Api<'GPU'>[]} gpus @param {string} [defaultValue] */
function gpusField(gpus, defaultValue) {
  return field('GPUs', textInput('gpus', { required: true, defaultValue }), `Such as ${gpus[0].gpu}, ${gpus[0].gpu}-${gpus[1].gpu} or all`);
}

/**
 * cordonButton offers the GPUs of one host. chosen is one to fill in.
 * @param {Api<'GPU'>[]} gpus
 * @param {Api<'Self'>} self
 * @param {() => void} done
 * @param {Api<'GPU'>} [chosen]
 */
export function cordonButton(gpus, self, done, chosen) {
  const onClick = () => ask(gpus.length > 1 ? `Take GPUs of ${gpus[0].host} out of service` : `Take GPU ${gpus[0].gpu} out of service`, [
    gpus.length > 1 && gpusField(gpus, chosen && String(chosen.gpu)),
    field('Action', h('select', { name: 'action' }, options(actions)), 'A drained task loses its work since its last checkpoint.'),
    field('Reason', textInput('reason'), 'Users see it beside the GPU.'),
  ], 'Take out of service', ({ gpus: text = 'all', action, reason }) => judge(selectGPUs(text, gpus), action, reason, done));
  return mayRun(self) && h('button', { class: 'link', 'data-key': `cordon-${(chosen ?? gpus[0]).gpu}`, onClick }, 'Cordon or drain');
}

/**
 * mayUncordon is false for a GPU with a fault, which stays out of service until that is fixed.
 * @param {Api<'GPU'>} gpu
 */
function mayUncordon(gpu) { return ['cordoned', 'draining', 'drained'].includes(gpu.health) && (!gpu.mend || gpu.driver?.precaution); }

/** @param {Api<'GPU'>[]} gpus */
function precautionText(gpus) {
  const why = gpus.find((gpu) => gpu.driver?.precaution)?.driver?.why;
  return why ? ` This overrules a precaution (${why}): tasks may fail or hang until the machine is rebooted.` : '';
}

/** @param {Api<'GPU'>} gpu @param {Api<'Self'>} self @param {() => void} done */
export function uncordonButton(gpu, self, done) {
  const onClick = () => ask(`Uncordon GPU ${gpu.gpu}`, h('p', null, `New tasks can start on it again.${precautionText([gpu])}`), 'Uncordon',
    () => judge([gpu], 'uncordon', undefined, done));
  return mayRun(self) && mayUncordon(gpu) && h('button', { class: 'link', 'data-key': `uncordon-${gpu.gpu}`, onClick }, 'Uncordon');
}

/**
 * uncordonSeveralButton is for a host with more than one GPU to return. A task that needs them all then keeps its place.
 * @param {Api<'GPU'>[]} hostGPUs
 * @param {Api<'Self'>} self
 * @param {() => void} done
 */
export function uncordonSeveralButton(hostGPUs, self, done) {
  const gpus = hostGPUs.filter(mayUncordon);
  const onClick = () => ask(`Uncordon GPUs of ${gpus[0].host}`, [
    h('p', null, `New tasks can start on them again.${precautionText(gpus)}`), gpusField(gpus, gpus.map((gpu) => gpu.gpu).join(', ')),
  ], 'Uncordon', ({ gpus: text }) => judge(selectGPUs(text, gpus), 'uncordon', undefined, done));
  return mayRun(self) && gpus.length > 1
    && h('button', { class: 'link', 'data-key': `uncordon-all-${gpus[0].host}`, onClick }, `Uncordon ${gpus.length} GPUs`);
}
