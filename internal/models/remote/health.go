package remote

import (
	"cmp"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
)

const (
	// assumedWait stands until a stream has been timed.
	assumedWait = 500 * time.Millisecond
	// waitHalfLife fades a measurement. Otherwise a remote that was slow once would never be tried again.
	waitHalfLife = time.Minute

	firstBackoff, maxBackoff = time.Second, 30 * time.Second
	maxRetryAfter            = time.Minute // Its limit may be raised sooner than it says.
)

// health is what a remote's requests have shown.
type health struct {
	log *slog.Logger

	mu         sync.Mutex
	wait       time.Duration // for a stream's first byte, as a moving average
	measuredAt time.Time
	unanswered int       // streams without a byte
	silentFrom time.Time // when the first of those was sent that no answer has followed; or zero

	backoff time.Duration // 0 after an answer
	retryAt time.Time
	failure string // the last one, until an answer
}

func (h *health) sent(now time.Time, streams bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if streams {
		h.unanswered, h.silentFrom = h.unanswered+1, cmp.Or(h.silentFrom, now)
	}
}

// answered notes the first byte of an answer. A whole document takes longer than the wait, so it can only lower that.
func (h *health) answered(now, sent time.Time, streams bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if streams {
		h.unanswered--
	}
	if took := now.Sub(sent); streams || took < h.waitAt(now) {
		h.measure(now, took)
	}
	h.silentFrom, h.backoff, h.retryAt, h.failure = time.Time{}, 0, time.Time{}, ""
}

// abandoned notes a request that has ended without an answer. Its wait would have been at least as long.
func (h *health) abandoned(now, sent time.Time, streams bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !streams {
		return
	}
	if took := now.Sub(sent); took > h.waitAt(now) {
		h.measure(now, took)
	}
	if h.unanswered--; h.unanswered == 0 {
		h.silentFrom = time.Time{}
	}
}

func (h *health) measure(now time.Time, took time.Duration) {
	if !h.measuredAt.IsZero() {
		took = (3*h.waitAt(now) + took) / 4
	}
	h.wait, h.measuredAt = took, now
}

func (h *health) waitAt(now time.Time) time.Duration {
	if h.measuredAt.IsZero() {
		return assumedWait
	}
	excess := max(h.wait-assumedWait, 0)
	return h.wait - excess + time.Duration(float64(excess)*math.Exp2(-float64(now.Sub(h.measuredAt))/float64(waitHalfLife)))
}

// failed puts the remote behind a selector's other targets for a while. Requests that fail together count once.
func (h *health) failed(now time.Time, failure string, retryAfter time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !now.Before(h.retryAt) {
		h.backoff = min(max(2*h.backoff, firstBackoff), maxBackoff)
		h.log.Warn("a remote model fails", "err", failure)
	}
	h.retryAt, h.failure = now.Add(max(h.backoff, min(retryAfter, maxRetryAfter), h.retryAt.Sub(now))), failure
}

// Outlook returns what a selector compares with its other targets.
func (r *Remote) Outlook(now time.Time) schedule.Outlook {
	h := &r.health
	h.mu.Lock()
	defer h.mu.Unlock()
	wait := max(h.waitAt(now), now.Sub(cmp.Or(h.silentFrom, now)))
	return schedule.Outlook{Remote: true, Awake: true, Wait: wait, Failing: now.Before(h.retryAt)}
}

// Failure returns, for operators, why the last request failed. It is "" if the remote has answered since.
func (r *Remote) Failure() string {
	r.health.mu.Lock()
	defer r.health.mu.Unlock()
	return r.health.failure
}
