package freeze

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A checkpoint command that never returns is given up at its deadline, and at once if the
// task is being stopped.
func TestHungDriver(t *testing.T) {
	started := filepath.Join(t.TempDir(), "started")
	p := Processes{List: func() []int { return []int{1 << 30} }, CheckpointCommand: []string{"sh", "-c", `: >"$0"; exec sleep 1000`, started}}

	p.Deadline = time.Hour
	ctx, cancel := context.WithCancelCause(t.Context())
	go func() {
		for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
			if _, err := os.Stat(started); err == nil {
				cancel(ErrStopping)
			}
		}
	}()
	if err := p.Freeze(ctx); !errors.Is(err, ErrStopping) {
		t.Errorf("stopped: got %v", err)
	}

	// A killed command is not awaited, so these must not write to the directory that the test removes.
	p.CheckpointCommand = []string{"sh", "-c", "exec sleep 1000"}
	p.Deadline = time.Millisecond
	for name, err := range map[string]error{"freeze": p.Freeze(t.Context()), "restore": p.restore(t.Context(), nil)} {
		if err == nil || !strings.Contains(err.Error(), "did not answer within 1ms") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
