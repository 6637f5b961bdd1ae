//go:build unix

package process_test

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// A task without its own working directory continues in that of its last attempt.
func TestWorkDirIsReused(t *testing.T) {
	ctx, r := testContext(t), open(t, t.TempDir())
	for i, x := range []struct {
		id     runner.ID
		script string
		code   int
	}{
		{runner.ID{Task: 1, Epoch: 1}, "echo 1 > saved", 0},
		{runner.ID{Task: 1, Epoch: 2}, "test $(cat saved) = 1", 0},
		{runner.ID{Task: 1, Epoch: 5}, "test $(cat saved) = 1", 0},    // Attempts 3 and 4 ran on other hosts.
		{runner.ID{Task: 1, Epoch: 6, Member: 1}, "test -e saved", 1}, // another member's
		{runner.ID{Task: 2, Epoch: 6}, "test -e saved", 1},            // another task's
	} {
		if err := r.Start(ctx, runner.Spec{ID: x.id, Command: []string{"/bin/sh", "-c", x.script}}); err != nil {
			t.Fatal(err)
		}
		st, err := r.Wait(ctx, x.id)
		if err != nil || st.Exit == nil || st.Exit.Code != x.code {
			t.Errorf("step %d: %+v, %v; want exit code %d", i+1, st.Exit, err, x.code)
		}
		if err := r.Forget(ctx, x.id); err != nil {
			t.Error(err)
		}
	}
}
