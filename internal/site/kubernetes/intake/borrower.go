package intake

import (
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// warnBorrower tells a task's first pod, once it runs, that the models may preempt it.
func (in *Intake) warnBorrower(task *podTask, latest site.Adopted) {
	if !latest.YieldsToModels || task.warnedEpoch == latest.Epoch {
		return
	}
	pod, err := in.Pods.Running(runner.ID{Task: uint64(latest.Task), Epoch: latest.Epoch})
	if err == nil && in.queueEvent(pod, "runs above its tenant's guaranteed quota, so it may be preempted, also if the models lose a GPU") {
		task.warnedEpoch = latest.Epoch
	}
}
