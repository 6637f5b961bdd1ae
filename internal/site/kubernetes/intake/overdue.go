package intake

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/internal/site"
)

// A task that holds GPUs while some of its pods do not start is requeued, as with Kueue's waitForPodsReady. A slow
// start, such as the pull of a large image, eventually succeeds: the timeout doubles at each attempt, and does not
// apply while the queue is empty.

// requeueOverdue asks the scheduler to requeue the tasks whose start has timed out. It skips tasks whose pods no
// controller would recreate.
func (in *Intake) requeueOverdue(ctx context.Context) {
	var all []site.Overdue
	unplaced := in.unitsWithUnplacedGang()
	for _, g := range in.groups { // map order is irrelevant: the iterations are independent
		for _, task := range g.tasks {
			if task.Queued || !g.RecreatesPods() {
				continue
			}
			// A group holds the pods of one gang. Its task wastes its GPUs if the workload also needs another gang that
			// is still queued.
			waitsForOtherGang := g.Gang.NeedsOtherGang && unplaced[g.unit()]
			if overdue := in.Pods.Overdue(task.TaskPods, in.StartTimeout, waitsForOtherGang); overdue.Reason != "" {
				all = append(all, overdue)
			}
		}
	}
	for _, x := range all {
		in.q.StartOverdue(ctx, x)
	}
}

// unit returns a key for the group's unit: the gangs of a workload that must run at the same time, such as one stage of
// a JobSet.
func (g *group) unit() string { return string(g.UID) + "/" + g.Gang.Unit }

// unitsWithUnplacedGang returns the units that consist of several gangs, at least one of which has not been placed.
func (in *Intake) unitsWithUnplacedGang() map[string]bool {
	units := map[string]bool{}
	for _, g := range in.groups { // map order is irrelevant: a set
		if g.Gang.NeedsOtherGang && !slices.ContainsFunc(g.tasks, func(k *podTask) bool { return !k.Queued }) {
			units[g.unit()] = true
		}
	}
	return units
}
