package serving

import (
	"time"

	"github.com/gpupool/gpupool/internal/models/slo"
)

// relay simulates the gateway's side of a response. It buffers and paces tokens as package openai does, so that
// the client still gets tokens while the engine is swapped out. All times are relative to the request's arrival.
//
// The embedded Stream is what the client sees: Add delivers tokens, Last is the time of the latest delivery, and
// ReleaseAt says when the next buffered token is due.
type relay struct {
	slo.Stream
	buffering    bool
	buffered     int           // tokens not yet sent to the client
	lastReceived time.Duration // when the engine's last token came
}

// receive accepts n tokens from the engine. The first arrives at time at, and the others follow at the given interval.
func (r *relay) receive(at, interval time.Duration, n int) {
	at = max(at, r.Last)
	if !r.buffering {
		if r.buffered > 0 {
			r.flush(at)
		}
		r.Add(at, interval, n)
		return
	}
	for ; n > 0; n, at = n-1, at+interval {
		r.release(at)
		r.buffered++
		r.lastReceived = at
	}
}

// release sends the buffered tokens that are due no later than until.
func (r *relay) release(until time.Duration) {
	for ; r.buffered > 0; r.buffered-- {
		at := max(r.ReleaseAt(r.buffered), r.lastReceived)
		if at > until {
			return
		}
		r.Add(at, 0, 1)
	}
}

// flush sends all buffered tokens by the given time, including those that are not yet due.
func (r *relay) flush(at time.Duration) {
	r.release(at)
	if r.buffered > 0 {
		r.Add(at, 0, r.buffered)
		r.buffered = 0
	}
}

// timeUntilStall returns how long the client's stream can continue without new tokens from the engine. It is always
// positive.
func (r *relay) timeUntilStall(now time.Duration) time.Duration {
	r.release(now)
	return max(r.StallsAt(r.buffered)-now, 1)
}

// recordSLO counts a request that has ended. One of the warm-up counts only towards Score.GoodFromStart.
func (sim *simulation) recordSLO(req *request, complete bool) {
	req.client.flush(req.lastToken.Sub(req.arrival))
	if complete && req.client.Good() {
		sim.good++
	}
	if req.At < sim.traffic.From+sim.objectives.WarmUp {
		return
	}
	modelName := sim.traffic.Models[req.Model].Name
	if sim.byModel[modelName] == nil {
		sim.byModel[modelName] = &slo.Tally{}
	}
	sim.byModel[modelName].Add(&req.client.Stream, complete)
	sim.sloTally.Add(&req.client.Stream, complete)
	good := complete && req.client.Good()
	sim.countForKind(req.Model, good)
	if !good {
		sim.failedOrMissedSLO++
	}
}
