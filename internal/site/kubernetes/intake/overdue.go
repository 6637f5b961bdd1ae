package intake

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/internal/site"
)

// A task that holds GPUs without running in full is requeued, as with Kueue's waitForPodsReady. A slow start, such
// as the pull of a large image, eventually succeeds: the timeout doubles at each attempt, and does not apply while
// the queue is empty.

// requeueOverdue reports the tasks whose start has timed out. Those whose pods nothing would recreate are left alone.
func (in *Intake) requeueOverdue(ctx context.Context) {
	var all []site.Overdue
	unplaced := in.unplacedParts()
	for _, g := range in.groups { // order: the iterations are independent
		for _, k := range g.tasks {
			if k.Queued || !g.RecreatesPods() {
				continue
			}
			if x := in.Pods.Overdue(k.TaskPods, in.StartTimeout, g.Gang.Partial && unplaced[g.unit()]); x.Why != "" {
				all = append(all, x)
			}
		}
	}
	for _, x := range all {
		in.q.StartOverdue(ctx, x)
	}
}

func (g *group) unit() string { return string(g.UID) + "/" + g.Gang.Unit }

// unplacedParts are the units of workloads that consist of several gangs, of which one has no GPUs.
func (in *Intake) unplacedParts() map[string]bool {
	units := map[string]bool{}
	for _, g := range in.groups { // order: a set
		if g.Gang.Partial && !slices.ContainsFunc(g.tasks, func(k *podTask) bool { return !k.Queued }) {
			units[g.unit()] = true
		}
	}
	return units
}
