package serving

import (
	"time"

	"github.com/gpupool/gpupool/internal/models/slo"
)

// relay simulates the gateway's side of a response. It buffers and paces tokens as package openai does.
type relay struct {
	slo.Stream
	hold     bool
	held     int
	received time.Duration // when the engine's last token came
}

// receive takes n tokens from the engine, the first at a time and the others at an interval.
func (c *relay) receive(at, interval time.Duration, n int) {
	at = max(at, c.Last)
	if !c.hold {
		c.flush(at)
		c.Add(at, interval, n)
		return
	}
	for ; n > 0; n, at = n-1, at+interval {
		c.release(at)
		c.held++
		c.received = at
	}
}

// release sends the held tokens that are due by a time.
func (c *relay) release(until time.Duration) {
	for ; c.held > 0; c.held-- {
		at := max(c.ReleaseAt(c.held), c.received)
		if at > until {
			return
		}
		c.Add(at, 0, 1)
	}
}

func (c *relay) flush(at time.Duration) {
	c.release(at)
	if c.held > 0 {
		c.Add(at, 0, c.held)
		c.held = 0
	}
}

// reserve is schedule.Said.Reserve.
func (c *relay) reserve(now time.Duration) time.Duration {
	c.release(now)
	return max(c.StallsAt(c.held)-now, 1)
}

// recordSLO counts a request that has ended, unless it came during the warm-up.
func (sim *simulation) recordSLO(req *request, complete bool) {
	if req.At < sim.traffic.From+sim.objectives.WarmUp {
		return
	}
	req.client.flush(req.last.Sub(req.arrival))
	kind := sim.traffic.Models[req.Model].Name
	if sim.kinds[kind] == nil {
		sim.kinds[kind] = &slo.Tally{}
	}
	sim.kinds[kind].Add(&req.client.Stream, complete)
	sim.judged.Add(&req.client.Stream, complete)
	if !complete || !req.client.Good() {
		sim.bad++
	}
}
