package loop

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestUncommittedStateIsNotReadable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		l := w.start()
		l.setUp()
		seen := l.LastEvent()
		w.journal.FailWith(func(string) error { return errInjected })
		if _, err := l.Apply(t.Context(), engine.Submit{Spec: spec("1", "1h")}); err == nil {
			t.Fatal("the submission succeeded although the journal failed")
		}
		if state := l.state(1); state != "" {
			t.Errorf("a task that was never stored is %s", state)
		}
		if l.Err() == nil || l.ctx.Err() == nil {
			t.Errorf("the loop's error is %v and its context's is %v, want both set", l.Err(), l.ctx.Err())
		}
		if got := l.Status(1); got.Spec != nil || got.Purged {
			t.Errorf("the task's status is %+v, want it unknown", got)
		}
		if update := l.Watch(seen); len(update.Events) > 0 {
			t.Errorf("uncommitted facts were published: %+v", update.Events)
		}
		if !l.Auth().HasTenant("a") {
			t.Error("a committed tenant can no longer authenticate")
		}
		if err := <-l.err; err == nil {
			t.Error("the loop ended without the commit's error")
		}
	})
}

// The writer panics while it holds the lock, and a background goroutine needs that lock in order to finish.
func TestPanicEndsProcess(t *testing.T) {
	const child = "GPUPOOL_TEST_PANIC"
	if os.Getenv(child) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestPanicEndsProcess$", "-test.timeout=2m")
		cmd.Env = append(os.Environ(), child+"=1")
		out, err := cmd.CombinedOutput()
		if err == nil || !strings.Contains(string(out), "panic: injected") {
			t.Fatalf("the process ended with %v, want the injected panic:\n%s", err, out)
		}
		return
	}
	w := newWorld(t, "1xH100-80GB")
	l := w.start()
	w.journal.FailWith(func(string) error {
		l.background.Go(func() { l.state(1) })
		panic("injected")
	})
	_, _ = l.Apply(t.Context(), engine.SetTenant{Tenant: work.Tenant{Name: "a"}})
	t.Logf("the loop survived the panic: %v", <-l.err)
}
