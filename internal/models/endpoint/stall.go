package endpoint

import (
	"cmp"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// watchInterval is how often the loop checks for stalled engines, for queued tasks that need an idle worker's GPUs, and
// for what selectors have left waiting.
const watchInterval = time.Second

// outputEpoch is how often a worker is told of an engine's output. Three missed health checks span twice as long.
const outputEpoch = 20 * time.Second

// stallTransport is the HTTP transport of one engine, instrumented to detect stalls. It tracks whether inference
// requests are blocked on the engine, and whether any output arrives. Time in which the gateway does not read, as for a
// slow client, does not count.
type stallTransport struct {
	next      http.RoundTripper
	waiting   atomic.Int64
	sawOutput atomic.Bool // since the last reportStallTimes

	waitSinceOutput time.Duration // time spent waiting since the last output; only the endpoint's loop accesses it
}

// RoundTrip implements http.RoundTripper. Only successful POSTs count as output, because a hung engine still answers
// GET requests and rejects invalid ones.
func (t *stallTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodPost {
		return t.next.RoundTrip(r)
	}
	t.waiting.Add(1)
	defer t.waiting.Add(-1)
	resp, err := t.next.RoundTrip(r)
	if err == nil && resp.StatusCode/100 == 2 {
		if resp.ContentLength >= 0 { // The response is complete, though it may be empty.
			t.sawOutput.Store(true)
		}
		resp.Body = &stallTrackingBody{resp.Body, t}
	}
	return resp, err
}

type stallTrackingBody struct {
	io.ReadCloser
	transport *stallTransport
}

func (b *stallTrackingBody) Read(p []byte) (int, error) {
	b.transport.waiting.Add(1)
	n, err := b.ReadCloser.Read(p)
	b.transport.waiting.Add(-1)
	if n > 0 && p[0] != ':' { // An SSE comment only keeps the connection open.
		b.transport.sawOutput.Store(true)
	}
	return n, err
}

// reportStallTimes tells workers how long their engines have kept requests waiting without any output. The
// time adds up over requests whose clients gave up. The worker decides whether the engine is stuck.
func (e *Endpoint) reportStallTimes() {
	const updatesPerTimeout = 6 // limits how often the worker is notified

	for _, link := range e.workers { // map order is irrelevant: the iterations are independent
		for name, slot := range link.slots { // map order is irrelevant: the engines are independent
			if m := e.modelOf(name); m != nil && slot.followTimeouts(m) {
				e.dirty[link] = true
			}

			switch {
			case slot.transport == nil:
				continue
			case slot.transport.sawOutput.Swap(false): // This also clears the flag for the next interval.
				slot.transport.waitSinceOutput = 0
				if epoch := int64(e.now()) / int64(outputEpoch); epoch != slot.OutputEpoch {
					slot.OutputEpoch, e.dirty[link] = epoch, true
				}
			case slot.StallTimeout < 0: // A negative timeout disables stall detection.
			case slot.transport.waiting.Load() > 0 && slot.State == phase.Awake && slot.observed.State == phase.Awake:
				// Waiting counts only while both the desired and the observed state are awake.
				slot.transport.waitSinceOutput += watchInterval
			}

			// Round down the time that is sent to the worker, so that it changes only once per step. With a timeout of
			// 60 s, the worker is notified at 10 s, 20 s, and so on.
			step := cmp.Or(slot.StallTimeout, protocol.DefaultStallTimeout) / updatesPerTimeout
			if silence := slot.transport.waitSinceOutput.Truncate(step); silence != slot.WaitSinceOutput {
				slot.WaitSinceOutput = silence
				e.dirty[link] = true
			}
		}
	}
}

// followTimeouts gives a running engine its model's present timeouts, and reports whether they have changed. The start
// timeout also bounds a wake from disk.
func (s *engineSlot) followTimeouts(m *resolve.Model) (changed bool) {
	t, _ := m.Timeouts() // The server has checked them.
	changed = s.StartTimeout != t.Start || s.StallTimeout != t.Stall
	s.StartTimeout, s.StallTimeout = t.Start, t.Stall
	return changed
}
