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

	// An engine whose load has stopped changing is polled only at every idlePolls-th tick. Rendering its metrics
	// takes CPU time, which would also hide a stall.
	idlePolls = 4
)

// usageWatch follows the load of an engine while it is awake.
type usageWatch struct {
	last      protocol.Usage
	unchanged int // ticks since then
	polling   bool
}

// pollUsage writes an awake engine's load to out, if that has changed.
func (w *worker) pollUsage(r *replica, out io.Writer) {
	if r.State != schedule.Awake || r.Changes != "" || r.process.kind.Usage == nil || r.load.polling {
		return
	}
	r.load.unchanged++
	if r.load.unchanged > idlePolls && r.load.unchanged%idlePolls != 0 {
		return
	}
	r.load.polling = true
	p, change := r.process, r.change
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		defer cancel()
		u, err := p.kind.Usage(ctx, p.client)
		w.post(func() {
			r.load.polling = false
			now := protocol.Usage{Engine: r.Model, KV: math.Round(u.KV*1000) / 1000, Waiting: u.Waiting, Queries: u.PrefixQueries, Hits: u.PrefixHits}
			if err == nil && r.change == change && now != r.load.last && json.NewEncoder(out).Encode(now) == nil {
				r.load = usageWatch{last: now}
			}
		})
	}()
}
