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

// TestRunnerFails: a runner that cannot say how a program is says nothing of it. The program
// keeps its GPU until it has ended, and its true end is heard once the runner can say it.
func TestRunnerFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		l := w.start()
		l.setUp()
		w.runner.Break(errPlanted)
		id, next := l.submit(spec("1", "10m", "badly")), l.submit(spec("1", "1s"))
		after(9 * time.Minute)
		if s := l.state(id); s != work.StateRunning {
			t.Errorf("while its program runs it is %s", s)
		}
		if s := l.state(next); s != work.Queued {
			t.Errorf("the next one is %s on a GPU that is in use", s)
		}
		l.Read(func(e *engine.Engine) {
			if x, err := e.Explain(id); err != nil || !strings.Contains(x.Reason.Msg, errPlanted.Error()) {
				t.Errorf("explain says %q, %v; want why it is not known how it is", x.Reason.Msg, err)
			}
		})
		w.runner.Break(nil)
		after(3 * time.Minute)
		if s := l.state(id); s != work.Failed {
			t.Errorf("after its end it is %s, want failed: its code was 3", s)
		}
		if s := l.state(next); s != work.Succeeded {
			t.Errorf("the next one is %s", s)
		}
		l.sound()
		l.end() //nolint:errcheck // of no interest here
	})
}

// TestStopFails: whoever could not be ended is told again, also who belongs to nobody.
func TestStopFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		stray := runner.ID{Task: 99, Epoch: 1}
		w.runner.Start(t.Context(), runner.Spec{ID: stray, Command: []string{"10h"}}) //nolint:errcheck // it cannot fail
		w.runner.Break(errPlanted)
		l := w.start()
		l.setUp()
		w.runner.Break(nil)
		id := l.submit(spec("1", "10h"))
		after(10 * time.Second)
		w.runner.Break(errPlanted)
		if _, err := l.Do(t.Context(), engine.Cancel{Task: id, By: "test"}); err != nil {
			t.Fatal(err)
		}
		after(10 * time.Minute)
		if s := l.state(id); s != work.StateRunning {
			t.Errorf("while its program runs it is %s", s)
		}
		w.runner.Break(nil)
		after(time.Minute)
		if s := l.state(id); s != work.StateCancel {
			t.Errorf("a minute after it can be ended it is %s", s)
		}
		if !w.runner.Program(stray).Stopped {
			t.Error("a process that nobody owns was left running")
		}
		l.sound()
		w.nothingHeld()
		l.end() //nolint:errcheck // of no interest here
	})
}

// TestEndedUnheard: a program that ended while no server ran has not run until one heard of it.
func TestEndedUnheard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		l := w.start()
		l.setUp()
		s := spec("1", "2h")
		s.MaxRuntime = 3 * time.Hour
		id := l.submit(s)
		after(time.Hour)
		l.end() //nolint:errcheck // of no interest here
		after(9 * time.Hour)
		l = w.start()
		after(2 * time.Minute)
		l.Read(func(e *engine.Engine) {
			if x := e.Task(id); x.State != work.Succeeded || x.Ran.Round(time.Minute) != 2*time.Hour {
				t.Errorf("it %s after %s, want succeeded after 2h", x.State, x.Ran)
			}
		})
		l.sound()
		l.end() //nolint:errcheck // of no interest here
	})
}
