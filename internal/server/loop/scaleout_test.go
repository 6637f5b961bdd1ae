package loop

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// hook records its calls, and blocks until it is released or cancelled.
type hook struct {
	asked chan string
	gate  chan struct{}
}

func (h *hook) Request(ctx context.Context, pool string, _ int, gpus float64) error {
	if gpus <= 0 {
		return errors.New("asked for nothing")
	}
	h.asked <- pool
	select {
	case <-h.gate:
		return errors.New("no quota") // only logged
	case <-ctx.Done():
		return ctx.Err()
	}
}

// A hook that hangs delays neither tasks nor shutdown, and is not called again until it returns.
func TestScaleOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		h := &hook{asked: make(chan string, 10), gate: make(chan struct{})}
		w.cfg.ScaleOut = h
		l := w.start()
		l.setUp()
		pool := work.Pool{Name: "p", Mode: work.Dynamic, BacklogThreshold: 1, ScaleOutEvery: time.Minute}
		if _, err := l.Apply(t.Context(), engine.SetPools{Pools: []work.Pool{pool}}); err != nil {
			t.Fatal(err)
		}
		for range 4 {
			l.submit(spec("1", "1h"))
		}
		after(time.Second)
		if len(h.asked) != 1 {
			t.Fatalf("the hook was called %d times, want once for two tasks over the backlog threshold", len(h.asked))
		}
		after(2 * time.Minute)
		last := l.submit(spec("1", "1h")) // the cooldown is over, the first call is not
		after(time.Second)
		if len(h.asked) != 1 || l.state(last) != work.Queued {
			t.Errorf("while the first call hangs it was called %d times; the task is %s", len(h.asked), l.state(last))
		}
		h.gate <- struct{}{}
		after(2 * time.Minute)
		l.submit(spec("1", "1h"))
		after(time.Second)
		if len(h.asked) != 2 {
			t.Errorf("got %d hook calls after the first returned, want 2", len(h.asked))
		}
		if err := l.end(); err != nil { // the second call hangs still
			t.Error(err)
		}
	})
}
