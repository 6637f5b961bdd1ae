package schedule

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A backlog is the part of a batch that waits in the gateway, which shows the scheduler one request of it at a time.
// Those go last, have a distant deadline, and are left out of the load estimates that size and place engines.

// hasRoomForBacklog reports whether the engine can take r and still start a person's request at once.
func (e *engine) hasRoomForBacklog(r *request) bool {
	m, n := e.model, len(e.requests)
	spare := (m.Parallel + backlogSpareDivisor/2) / backlogSpareDivisor
	if m.fair.MeanSeconds() < m.TTFT.Seconds()/4 { // Slots come free quickly, so those that people hold count as spare.
		spare = max(spare-count(e.requests, func(x *request) bool { return !x.Unstreamed }), 0)
	}
	unseenOutput := n * min(cmp.Or(r.MaxTokens, defaultOutputTokens), defaultOutputTokens) / 2
	return n == 0 || n < cmp.Or(m.Parallel-spare, minBacklogWindow+m.extraBacklogWindow) &&
		!e.reportsFull && m.calibrateKV(e.usedKVTokens())+unseenOutput < e.kvTokens()/100*backlogCachePercent
}

// adjustBacklogWindow probes the concurrency of an engine that does not state it, as TCP probes a link. A request that
// took much longer than usual has waited inside the engine, where people cannot pass it.
func (r *request) adjustBacklogWindow(now work.Time) {
	m, step := r.model, 1
	if now.Sub(r.dispatchedAt).Seconds() > 1.5*m.RequestSeconds()+m.TTFT.Seconds()/4 {
		step = -1
	}
	m.extraBacklogWindow = min(max(m.extraBacklogWindow+step, 0), len(r.engine.requests))
}
