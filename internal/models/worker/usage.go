package worker

import (
	"context"
	"encoding/json"
	"io"
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

const (
	pollEvery = time.Second

	// After idlePolls polls without a change, an engine is polled only when its memory is measured. Rendering its
	// metrics takes CPU time, which would also hide a stall, and wake-ups are most of what an idle worker costs.
	idlePolls = 4
)

// usageWatch follows the load of an engine while it is awake.
type usageWatch struct {
	last      protocol.Usage
	unchanged int // polls since then
	polling   bool
}

func (r *replica) reportsUsage() bool {
	return r.State == schedule.Awake && r.ChangingTo == "" && r.process.kind.Usage != nil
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
				Queries: u.PrefixQueries,
				Hits:    u.PrefixHits,
			}
			// Report a new value, unless the engine changed state (generation) during the poll. That also resets
			// unchanged.
			if err == nil && r.generation == generation && latest != r.load.last && json.NewEncoder(out).Encode(latest) == nil {
				r.load = usageWatch{last: latest}
			}
		})
	}()
}
