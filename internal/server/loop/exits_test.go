package loop

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A runner error does not mean that the program has exited. The task keeps its GPU, and gets its real exit status
// once the runner recovers.
func TestRunnerFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		l := w.start()
		l.setUp()
		w.runner.SetFault(errInjected)
		id, next := l.submit(spec("1", "10m", "badly")), l.submit(spec("1", "1s"))
		after(9 * time.Minute)
		if s := l.state(id); s != work.StateRunning {
			t.Errorf("the task is %s while its program runs", s)
		}
		if s := l.state(next); s != work.Queued {
			t.Errorf("the next task is %s on a GPU that is in use", s)
		}
		l.Inspect(func(e *engine.Engine) {
			if x, err := e.Explain(id); err != nil || !strings.Contains(x.Reason.Msg, errInjected.Error()) {
				t.Errorf("Explain returned %q, %v; want the injected error as the reason", x.Reason.Msg, err)
			}
		})
		w.runner.SetFault(nil)
		after(3 * time.Minute)
		if s := l.state(id); s != work.Failed {
			t.Errorf("the task is %s after exit code 3, want failed", s)
		}
		if s := l.state(next); s != work.Succeeded {
			t.Errorf("the next task is %s", s)
		}
		l.checkConsistent()
		_ = l.end()
	})
}

// A failed stop is retried, also for an orphaned process.
func TestStopFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		stray := runner.ID{Task: 99, Epoch: 1}
		w.runner.Start(t.Context(), runner.Spec{ID: stray, Command: []string{"10h"}}) //nolint:errcheck // it cannot fail
		w.runner.SetFault(errInjected)
		l := w.start()
		l.setUp()
		w.runner.SetFault(nil)
		id := l.submit(spec("1", "10h"))
		after(10 * time.Second)
		w.runner.SetFault(errInjected)
		if _, err := l.Apply(t.Context(), engine.Cancel{Task: id, By: "test"}); err != nil {
			t.Fatal(err)
		}
		after(10 * time.Minute)
		if s := l.state(id); s != work.StateRunning {
			t.Errorf("the task is %s while its program runs", s)
		}
		w.runner.SetFault(nil)
		after(time.Minute)
		if s := l.state(id); s != work.StateCancelled {
			t.Errorf("the task is %s a minute after stopping became possible, want cancelled", s)
		}
		if !w.runner.Program(stray).Stopped {
			t.Error("an orphaned process was left running")
		}
		l.checkConsistent()
		w.nothingHeld()
		_ = l.end()
	})
}

// A program that exited while the server was down is not charged for the time after its exit.
func TestExitDuringDowntime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		l := w.start()
		l.setUp()
		s := spec("1", "2h")
		s.MaxRuntime = 3 * time.Hour
		id := l.submit(s)
		after(time.Hour)
		_ = l.end()
		after(9 * time.Hour)
		l = w.start()
		after(2 * time.Minute)
		l.Inspect(func(e *engine.Engine) {
			if x := e.Task(id); x.State != work.Succeeded || x.PriorRunTime.Round(time.Minute) != 2*time.Hour {
				t.Errorf("it %s after %s, want succeeded after 2h", x.State, x.PriorRunTime)
			}
		})
		l.checkConsistent()
		_ = l.end()
	})
}
