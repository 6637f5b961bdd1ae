package worker

import (
	"context"
	"encoding/json"
	"io"
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

const (
	pollEvery = time.Second

	// idlePolls is the number of polls without a change after which an engine is polled only when its memory is measured.
	// There are two reasons. Rendering metrics takes CPU time, which makes a stalled engine look busy. And timer
	// wake-ups are most of what an idle worker costs.
	idlePolls = 4
)

// usageWatch follows the load of an engine while it is awake, that is, has its weights on a GPU.
type usageWatch struct {
	last      protocol.Usage // the load that was last reported
	unchanged int            // polls since then
	polling   bool           // a poll is in flight
}

func (r *replica) reportsUsage() bool {
	return r.State == phase.Awake && r.ChangingTo == "" && r.process.kind.Usage != nil
}

func (r *replica) isLoadChanging() bool { return r.reportsUsage() && r.load.unchanged < idlePolls }

// pollUsage writes an awake engine's load to out, if that has changed.
func (w *worker) pollUsage(r *replica, out io.Writer) {
	if !r.reportsUsage() || r.load.polling {
		return
	}
	r.load.unchanged++
	r.load.polling = true
	p, generation := r.process, r.generation
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		defer cancel()
		u, err := p.kind.Usage(ctx, p.client)
		w.runInLoop(func() {
			r.load.polling = false
			latest := protocol.Usage{
				Engine:  r.ReplicaName,
				KV:      math.Round(u.KV*1000) / 1000,
				Waiting: u.Waiting,
				Queries: max(u.PrefixQueries-p.probeTokens.Load(), u.PrefixHits),
				Hits:    u.PrefixHits,
			}
			if err != nil ||
				r.generation != generation || // The engine changed state during the poll.
				latest == r.load.last {
				return
			}
			if json.NewEncoder(out).Encode(latest) == nil {
				r.load = usageWatch{last: latest} // This resets the count of unchanged polls.
			}
		})
	}()
}
