package intake

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
)

// A job waits here for so long before a neighbour is asked for room, then for the first pause between two tries, which
// doubles up to the longest.
const (
	waitsHere    = 10 * time.Second
	firstPause   = 30 * time.Second
	longestPause = 10 * time.Minute
)

// send asks each neighbour that is not asked yet for room for the job that waits longest.
func (in *Intake) send(ctx context.Context) {
	for _, n := range in.Visits.Available() {
		var next *podTask
		for _, g := range in.groups { // order: the first in line is taken
			if g.SuspendField == nil || !slices.ContainsFunc(n.From, func(space string) bool { return strings.HasPrefix(g.Path, "/apis/batch/v1/namespaces/"+space+"/jobs/") }) {
				continue
			}
			for _, k := range g.tasks {
				if k.Waits && !k.Held && k.incompleteSince.IsZero() && time.Now().After(k.next) && (next == nil || k.Task < next.Task) {
					next = k
				}
			}
		}
		if next != nil {
			next.pause = min(max(2*next.pause, firstPause), longestPause)
			next.next = time.Now().Add(next.pause)
			in.sendOff(ctx, n, next)
		}
	}
}

// sendOff holds a task and lets its job go to a neighbour, if it needs nothing of this cluster.
func (in *Intake) sendOff(ctx context.Context, to multicluster.Neighbour, k *podTask) {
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
		k.next = time.Now().Add(24 * time.Hour)
	}
}
