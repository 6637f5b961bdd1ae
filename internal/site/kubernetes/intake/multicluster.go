package intake

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
)

// A neighbour is another cluster that may run this cluster's queued Jobs. A Job is queued locally for localWait before
// it is first offered to one. The interval between later offers doubles from minDispatchBackoff to maxDispatchBackoff.
const (
	localWait          = 10 * time.Second
	minDispatchBackoff = 30 * time.Second
	maxDispatchBackoff = 10 * time.Minute
)

// minDispatchedDeadline, in seconds, outlasts an offer that comes to nothing. A Job's deadline runs meanwhile.
const minDispatchedDeadline = 120

// turn names a tenant's turn at a neighbour.
type turn struct{ neighbour, tenant string }

// dispatchToNeighbours offers a Job to each available neighbour.
func (in *Intake) dispatchToNeighbours(ctx context.Context) {
	for _, n := range in.RemoteJobs.Available() {
		next := in.nextFor(n)
		if next == nil {
			continue
		}
		if job := in.jobs.of(in.groups[next.Name].UID).suspended; job != nil { // Its local pods must exist, to end as the remote ones do.
			in.jobs.edit(job.UID).leftAloneUntil = time.Now().Add(2 * resyncEvery)
			if in.resume(ctx, job) == nil {
				continue // The next resync sends it.
			}
		}
		next.dispatchBackoff = min(max(2*next.dispatchBackoff, minDispatchBackoff), maxDispatchBackoff)
		next.nextDispatch = time.Now().Add(next.dispatchBackoff)
		if in.jobs.of(in.groups[next.Name].UID).suspended == nil {
			in.dispatch(ctx, n, next)
		}
	}
}

// nextFor returns the task to offer to a neighbour, or nil. The tenants take turns, because a Job that does not fit
// occupies the neighbour until it is returned. Each tenant offers its longest-queued eligible Job.
func (in *Intake) nextFor(n multicluster.Neighbour) (next *podTask) {
	goesFirst := func(a, b *podTask) bool { // A lower ID means an older task.
		lastOfA, lastOfB := in.lastTurn[turn{n.Name, a.Tenant}], in.lastTurn[turn{n.Name, b.Tenant}]
		return cmp.Or(lastOfA.Compare(lastOfB), cmp.Compare(a.Task, b.Task)) < 0
	}
	for _, g := range in.groups { // map order is irrelevant: goesFirst is a total order
		// Only Jobs that can be suspended are sent, and only from the namespaces configured for this neighbour.
		if g.SuspendField == nil || !slices.ContainsFunc(n.SourceNamespaces, func(namespace string) bool {
			return strings.HasPrefix(g.Path, "/apis/batch/v1/namespaces/"+namespace+"/jobs/")
		}) {
			continue
		}
		if g.DeadlineSeconds > 0 && g.DeadlineSeconds < minDispatchedDeadline {
			continue
		}
		for _, task := range g.tasks {
			hasAllPods := task.incompleteSince.IsZero() && !task.expectsPods
			// A task on hold is not sent, whether a user or the intake has put it on hold.
			eligible := task.Queued && !task.Held && hasAllPods && time.Now().After(task.nextDispatch)
			if eligible && (next == nil || goesFirst(task, next)) {
				next = task
			}
		}
	}
	return next
}

// dispatch puts a task on hold and sends its Job to a neighbour, unless the Job depends on this cluster. The hold
// keeps the task from also starting here.
func (in *Intake) dispatch(ctx context.Context, to multicluster.Neighbour, task *podTask) {
	// Send calls the function just before it sends the Job, and sends nothing if the result is false.
	localOnly, err := in.RemoteJobs.Send(ctx, to.Name, in.groups[task.Name].Path, func() bool {
		if in.q.Hold(ctx, task.Task, true) != nil { // The task has just started locally.
			return false
		}
		task.heldByIntake = true
		in.lastTurn[turn{to.Name, task.Tenant}] = time.Now()
		// Mark the task as lacking pods, because fillVacancies releases the holds of only such tasks. If the Job comes
		// back, the task can then start here.
		task.incompleteSince = time.Now()
		return true
	})
	if err != nil {
		in.Log.Warn("cannot send a queued job to a neighbour cluster yet", "task", task.Task, "err", err)
	}
	if localOnly {
		task.nextDispatch = time.Now().Add(24 * time.Hour)
	}
}
