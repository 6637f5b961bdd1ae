package activity

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
)

func TestSamplingLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		w := NewWatcher(ctx, slog.New(slog.DiscardHandler))
		samples := 0
		local := Target{Locate: func() (int, string) { return 1 << 30, "" }, MayPark: func() bool { samples++; return false }}
		remote := Target{Locate: func() (int, string) { return -1, "" }}
		w.Add(runner.ID{Task: 1}, local, false)
		w.Add(runner.ID{Task: 1}, remote, false) // A repeated Add is ignored.
		w.Add(runner.ID{Task: 2}, remote, false)
		time.Sleep(10*time.Second + time.Millisecond)
		w.Release(runner.ID{Task: 1})
		w.Wait()
		if samples != 10 || ctx.Err() != nil {
			t.Errorf("got %d samples and %v, want 10 and a loop that ends with its last local program", samples, ctx.Err())
		}
	})
}

func TestUnwatchedProgram(t *testing.T) {
	w := NewWatcher(t.Context(), slog.New(slog.DiscardHandler))
	fail := func() error { return io.EOF }
	for _, err := range []error{w.Suspend(runner.ID{}, fail), w.Resume(runner.ID{}, fail)} {
		if !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want the callback's error", err)
		}
	}
}
