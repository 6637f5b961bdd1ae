package loop

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/local"
	programs "github.com/gpupool/gpupool/internal/site/runner/fake"
)

// world holds everything that survives a server restart: the journal, the hardware and the processes.
type world struct {
	t       *testing.T
	journal *memory.Journal
	driver  *fake.Driver
	runner  *programs.Runner
	cfg     Config
	wall    func() time.Time // replaces the wall clock; optional
}

func newWorld(t *testing.T, shape string) *world {
	t.Helper()
	hosts, err := fake.ParseHosts(shape)
	if err != nil {
		t.Fatal(err)
	}
	d, err := fake.New(hosts, gpu.Builtin(), fake.Options{})
	if err != nil {
		t.Fatal(err)
	}
	w := &world{t: t, journal: memory.New(), driver: d, runner: programs.New()}
	w.cfg = Config{Journal: w.journal, Log: slog.New(slog.DiscardHandler)}
	w.site(d, w.runner)
	for _, m := range gpu.Builtin() {
		if m.Key == "H100-80GB" {
			w.cfg.Engine.Models = append(w.cfg.Engine.Models, gpu.NewGeometry(m))
		}
	}
	return w
}

// site makes the world's only site over a driver and a runner.
func (w *world) site(d driver.Driver, r local.Runner) {
	w.cfg.Sites = map[string]site.Site{"fake": local.New(d, r, local.Options{})}
}

// runningLoop is a running loop.
type runningLoop struct {
	*Loop
	w    *world
	stop context.CancelFunc
	err  <-chan error
	ctx  context.Context // as Start returned it
}

// start recovers a loop from the world's journal and starts it.
func (w *world) start() *runningLoop {
	w.t.Helper()
	w.journal.Open()
	h, err := Open(w.t.Context(), w.cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	if w.wall != nil {
		h.wall = w.wall
	}
	ctx, cancel := context.WithCancel(w.t.Context())
	l := &runningLoop{Loop: h, w: w, stop: cancel}
	l.ctx, l.err = h.Start(ctx)
	return l
}

// setUp creates pool p and tenant a.
func (l *runningLoop) setUp() {
	l.w.t.Helper()
	for _, ev := range []engine.Event{engine.SetPools{Pools: []work.Pool{{Name: "p", Mode: work.Dynamic}}}, engine.SetTenant{Tenant: work.Tenant{Name: "a"}}} {
		if _, err := l.Apply(l.w.t.Context(), ev); err != nil {
			l.w.t.Fatal(err)
		}
	}
	time.Sleep(6 * time.Second) // Wait for the second inventory, because the first came before the pool.
	synctest.Wait()
}

// end stops the loop and returns its result.
func (l *runningLoop) end() error {
	l.stop()
	return <-l.err
}

func spec(gpus string, command ...string) work.Spec {
	r, err := work.ParseGPUs(gpus)
	if err != nil {
		panic(err)
	}
	return work.Spec{Tenant: "a", Pool: "p", Request: r, Command: command, Priority: work.Normal}
}

func (l *runningLoop) submit(s work.Spec) work.TaskID {
	l.w.t.Helper()
	id, err := l.Apply(l.w.t.Context(), engine.Submit{Spec: s})
	if err != nil {
		l.w.t.Fatal(err)
	}
	return id
}

func (l *runningLoop) state(id work.TaskID) (s work.State) {
	l.Inspect(func(e *engine.Engine) {
		if t := e.Task(id); t != nil {
			s = t.State
		}
	})
	return s
}

// after advances virtual time and waits until all goroutines are blocked.
func after(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// checkConsistent checks the invariants, and that replaying the journal gives the same state.
func (l *runningLoop) checkConsistent() {
	l.w.t.Helper()
	var snapshot []byte
	l.Inspect(func(e *engine.Engine) {
		if err := e.Check(); err != nil {
			l.w.t.Error(err)
		}
		snapshot, _ = e.Snapshot()
	})
	again, err := Recover(l.w.t.Context(), l.w.cfg.Engine, l.w.journal, 0)
	if err != nil {
		l.w.t.Fatal(err)
	}
	replayed, err := again.Engine.Snapshot()
	if err != nil {
		l.w.t.Fatal(err)
	}
	if !sameButTime(snapshot, replayed) {
		l.w.t.Errorf("the journal gives another state:\nlive     %s\nreplayed %s", snapshot, replayed)
	}
}

// sameButTime compares two snapshots, except for the time of the last step, which is not journaled.
func sameButTime(a, b []byte) bool {
	cut := func(s []byte) []byte {
		i := slices.Index(s, ',')               // after the version
		j := i + 1 + slices.Index(s[i+1:], ',') // after now
		return append(slices.Clone(s[:i]), s[j:]...)
	}
	return string(cut(a)) == string(cut(b))
}

// nothingHeld checks that the hardware is empty.
func (w *world) nothingHeld() {
	w.t.Helper()
	inv, err := w.driver.Observe(w.t.Context())
	if err != nil || len(inv.Parts) > 0 {
		w.t.Errorf("allocations %+v were not freed (%v)", inv.Parts, err)
	}
}

var errInjected = errors.New("the disk is gone")
