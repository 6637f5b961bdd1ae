package intake

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// warnOfShorterGrace tells a pod that a preemption would not give it the grace period that it asks for. Pods of a job that
// is only suspended keep theirs; see podctl.Evictor.Preempt.
func (in *Intake) warnOfShorterGrace(p *corev1.Pod, w workload.Workload) {
	isPreemptible := w.RecreatesPods() && p.Annotations[podinfo.AnnotationPreemptible] != "false"
	mayBeEvicted := w.SuspendField == nil || w.Gang.Elastic || w.Gang.MaybeIndependent || w.IsPlainJob() && w.Reruns
	if asked := podinfo.GracePeriod(p); asked > in.MaxGrace && isPreemptible && mayBeEvicted {
		in.warnPod(p, fmt.Sprintf("asks for a grace period of %s, but may get only %s if it is preempted: "+
			"save within that time, or ask an admin to raise allocation.max_grace", work.FormatDuration(asked), work.FormatDuration(in.MaxGrace)))
	}
}

// warnRunningOfShorterGrace is warnOfShorterGrace for the pods that were queued under another limit, or by another release.
func (in *Intake) warnRunningOfShorterGrace(ctx context.Context) {
	for _, p := range in.Pods.Started() { // map order is irrelevant: the iterations are independent
		if p.Annotations[podinfo.AnnotationAdopted] == "" || p.DeletionTimestamp != nil || podinfo.GracePeriod(p) <= in.MaxGrace {
			continue
		}
		// A group that was recovered from the journal knows too little of its owner. The next resync tries again after an error.
		w, err := in.workloadOf(ctx, p, time.Now().Add(-repeatEventsEvery))
		if err != nil {
			return
		}
		in.warnOfShorterGrace(p, w)
	}
}

// reportObstacles tells the scheduler when the grace periods of terminating pods really end, and whether the budgets are known.
func (in *Intake) reportObstacles(ctx context.Context) {
	terminating := map[work.TaskID]work.Termination{}
	hasNewLongOne := false
	for member, p := range in.Pods.Live() { // map order is irrelevant: a maximum
		if p.DeletionTimestamp == nil {
			continue
		}
		end := work.Termination{Grace: podinfo.DeletionGracePeriod(p), Until: work.TimeOf(p.DeletionTimestamp.Time)}
		if time.Until(p.DeletionTimestamp.Time) > end.Grace { // Centuries would overflow.
			end.Until = work.TimeOf(time.Now().Add(end.Grace))
		}
		if end.Until > terminating[member.Task].Until {
			terminating[member.Task] = end
		}
		hasNewLongOne = hasNewLongOne || end.Grace > in.MaxGrace && in.terminating[member.Task].Until == 0
	}
	in.terminating = terminating
	in.q.NoteObstacles(ctx, work.PodObstacles{Terminating: terminating, BudgetsUnknown: in.budgets.err != nil})
	if !hasNewLongOne {
		return
	}
	for _, g := range in.groups { // map order is irrelevant: the iterations are independent
		for _, task := range g.tasks {
			task.explainedAt = time.Time{} // Its last event may have promised an earlier start.
		}
	}
}
