package intake

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
)

// A job is queued locally for localWait before it is first offered to a neighbour. The pause
// between later offers doubles from firstPause to longestPause.
const (
	localWait    = 10 * time.Second
	firstPause   = 30 * time.Second
	longestPause = 10 * time.Minute
)

// dispatchToNeighbours offers the longest-queued eligible Job to each available neighbour.
func (in *Intake) dispatchToNeighbours(ctx context.Context) {
	for _, n := range in.Visits.Available() {
		var next *podTask
		for _, g := range in.groups { // order: the oldest task is taken
			if g.SuspendField == nil || !slices.ContainsFunc(n.From, func(space string) bool { return strings.HasPrefix(g.Path, "/apis/batch/v1/namespaces/"+space+"/jobs/") }) {
				continue
			}
			for _, k := range g.tasks {
				if k.Queued && !k.Held && k.incompleteSince.IsZero() && time.Now().After(k.nextDispatch) && (next == nil || k.Task < next.Task) {
					next = k
				}
			}
		}
		if next != nil {
			next.dispatchPause = min(max(2*next.dispatchPause, firstPause), longestPause)
			next.nextDispatch = time.Now().Add(next.dispatchPause)
			in.dispatch(ctx, n, next)
		}
	}
}

// dispatch puts a task on hold and sends its Job to a neighbour, unless it depends on this cluster.
func (in *Intake) dispatch(ctx context.Context, to multicluster.Neighbour, k *podTask) {
	stays, err := in.Visits.Send(ctx, to.Name, in.groups[k.Name].Path, func() bool {
		if in.q.Hold(ctx, k.Task, true) != nil { // it has just started
			return false
		}
		k.held, k.incompleteSince = true, time.Now()
		return true
	})
	if err != nil {
		in.Log.Warn("cannot send a queued job to a neighbour cluster yet", "task", k.Task, "err", err)
	}
	if stays {
		k.nextDispatch = time.Now().Add(24 * time.Hour)
	}
}
