package local

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// recorder sends a site's results to a channel.
type recorder struct{ results chan string }

func (h recorder) ReportInventory(driver.Inventory)           {}
func (h recorder) ReportUsage([]driver.Sample, time.Duration) {}
func (h recorder) ReportPrograms([]work.Owner)                {}
func (h recorder) Done(w work.Command, _ []string)            { h.results <- string(w.Action) }
func (h recorder) Progress(work.Command, string)              {}
func (h recorder) Failed(w work.Command, err error) {
	h.results <- string(w.Action) + " failed: " + err.Error()
}
func (h recorder) Ended(work.Owner, work.Exit) error {
	h.results <- "ended"
	return nil
}

// accessDriver requires variables, device nodes and mounts for its slices.
type accessDriver struct {
	driver.Driver
	err error
}

func (d accessDriver) Access(_ context.Context, host string, o work.Owner) (driver.Access, error) {
	return driver.Access{Env: []string{"PIPE=/run/" + host}, DeviceNodes: []string{"/dev/nvidia0"}, Mounts: []string{"/run/" + o.String()}}, d.err
}

// specRecorder records the specs that are started.
type specRecorder struct {
	Runner
	seen []runner.Spec
}

func (r *specRecorder) Start(_ context.Context, s runner.Spec) error {
	r.seen = append(r.seen, s)
	return nil
}

func (r *specRecorder) List(context.Context) (out []runner.Status, _ error) {
	for _, s := range r.seen {
		out = append(out, runner.Status{ID: s.ID, State: runner.Running})
	}
	return out, nil
}

// fakeHost returns a driver with one GPU.
func fakeHost(t *testing.T) (*fake.Driver, gpu.HostInfo) {
	t.Helper()
	hosts, err := fake.ParseHosts("1xH100-80GB")
	if err != nil {
		t.Fatal(err)
	}
	d, err := fake.New(hosts, gpu.Builtin(), fake.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return d, hosts[0]
}

// A program gets the access that its driver requires, and does not start if that is unknown.
func TestAccess(t *testing.T) {
	seen := &specRecorder{}
	h := Executor{GPUs: accessDriver{}, Programs: seen}
	o := work.Owner{Task: 1, Epoch: 2}
	w := work.Command{Action: work.Start, Host: "one", Owner: o, SlicesOwner: o, Spec: &work.Spec{}, Slices: []work.Slice{{Mode: gpu.ModeWhole}}}
	if _, err := h.Do(t.Context(), w); err != nil || len(seen.seen) != 1 {
		t.Fatalf("%d programs were started: %v", len(seen.seen), err)
	}
	s := seen.seen[0]
	if !slices.Contains(s.Env, "PIPE=/run/one") || !slices.Equal(s.DeviceNodes, []string{"/dev/nvidia0"}) || !slices.Equal(s.HostMounts, []string{"/run/1.2.0"}) {
		t.Errorf("it was started with env %q, nodes %q, paths %q", s.Env, s.DeviceNodes, s.HostMounts)
	}
	h.GPUs = accessDriver{err: errors.New("injected failure")}
	if _, err := h.Do(t.Context(), w); err != nil {
		t.Errorf("a repeated start of a running program failed: %v", err)
	}
	w.Owner.Task++
	if _, err := h.Do(t.Context(), w); err == nil || len(seen.seen) != 1 {
		t.Errorf("a program was started although its device access was unknown: %v", err)
	}
}

// One owner's requests are executed in order, and no result is reported after the watch has ended.
func TestInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, host := fakeHost(t)
		s := New(d, &specRecorder{Runner: emptyRunner{}}, Options{})
		to := recorder{make(chan string, 10)}
		ctx, stop := context.WithCancel(t.Context())
		wait := s.Watch(ctx, to)
		d.SetDelay(time.Second)
		share := func(do work.Action, milli int) work.Command {
			return work.Command{Action: do, Owner: work.Owner{Task: 1, Epoch: 1}, Tenant: "a", Host: host.Name, GPUIDs: []string{host.GPUs[0].ID},
				Slices: []work.Slice{{Mode: gpu.ModeShared, Share: &work.Share{Milli: milli, MemMiB: 1000}, Milli: milli}}}
		}
		for _, w := range []work.Command{share(work.CreateSlices, 500), share(work.Resize, 200), share(work.Free, 0)} {
			if err := s.EnqueueCommand(w); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(time.Minute)
		if got := []string{<-to.results, <-to.results, <-to.results}; strings.Join(got, " ") != "carve resize free" {
			t.Errorf("answers came in the order %q", got)
		}
		d.SetDelay(-1) // it hangs from now on
		next := share(work.CreateSlices, 500)
		next.Owner.Epoch++
		if err := s.EnqueueCommand(next); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
		stop()
		wait()
		if len(to.results) != 0 {
			t.Errorf("got result %q after shutdown", <-to.results)
		}
	})
}

// failingDriver fails every query. It also counts the site's utilization reports.
type failingDriver struct {
	driver.Driver
	recorder
	used int
}

func (*failingDriver) Observe(context.Context) (driver.Inventory, error) {
	return driver.Inventory{}, errors.New("injected failure")
}
func (*failingDriver) Usage(context.Context) ([]driver.Sample, error) {
	return nil, errors.New("injected failure")
}
func (b *failingDriver) ReportUsage([]driver.Sample, time.Duration) { b.used++ }

// Empty utilization reports continue while the driver fails. Otherwise a stale idle verdict would cost a task its
// GPUs.
func TestUsageIsReportedWhileDriverFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &failingDriver{}
		ctx, stop := context.WithCancel(t.Context())
		wait := New(b, emptyRunner{}, Options{PollInterval: time.Second}).Watch(ctx, b)
		time.Sleep(time.Minute)
		stop()
		wait()
		if b.used < 50 {
			t.Errorf("usage was sampled %d times in a minute, want every second", b.used)
		}
	})
}

// A program that exited under another leader does not prevent its slices from being freed.
func TestExitUnderAnotherLeader(t *testing.T) {
	d, host := fakeHost(t)
	s := New(d, emptyRunner{}, Options{})
	o := work.Owner{Task: 1, Epoch: 1}
	if err := s.executor.Accept(work.Command{Action: work.Start, Owner: o, SlicesOwner: o}); err != nil {
		t.Fatal(err)
	}
	to := recorder{make(chan string, 10)}
	ctx, stop := context.WithCancel(t.Context())
	defer s.Watch(ctx, to)()
	defer stop()
	if err := s.EnqueueCommand(work.Command{Action: work.Free, Owner: o, Host: host.Name}); err != nil {
		t.Fatal(err)
	}
	if got := <-to.results; got != "free" {
		t.Error(got)
	}
}

// immovableRunner refuses to resume on other GPUs.
type immovableRunner struct{ emptyRunner }

func (immovableRunner) Resume(context.Context, runner.ID, []string, []string) error {
	return freeze.ErrCannotMove
}
func (immovableRunner) Wait(ctx context.Context, _ runner.ID) (runner.Status, error) {
	<-ctx.Done()
	return runner.Status{}, ctx.Err()
}

// After a refused resume, the new slices can be freed.
func TestWakeRefused(t *testing.T) {
	d, host := fakeHost(t)
	s := New(d, immovableRunner{}, Options{})
	to := recorder{make(chan string, 10)}
	ctx, stop := context.WithCancel(t.Context())
	defer s.Watch(ctx, to)()
	defer stop()
	program, slices := work.Owner{Task: 1, Epoch: 1}, work.Owner{Task: 1, Epoch: 2}
	for _, w := range []work.Command{{Action: work.Resume, Owner: program, SlicesOwner: slices}, {Action: work.Free, Owner: slices, Host: host.Name}} {
		if err := s.EnqueueCommand(w); err != nil {
			t.Fatal(err)
		}
		if got := <-to.results; got != "free" && got != "resume failed: "+freeze.ErrCannotMove.Error() {
			t.Error(got)
		}
	}
}

// A request during shutdown starts no goroutine that outlives the watch. The race detector checks this.
func TestRequestDuringShutdown(t *testing.T) {
	for range 100 {
		d, host := fakeHost(t)
		s := New(d, emptyRunner{}, Options{})
		ctx, stop := context.WithCancel(t.Context())
		wait, over := s.Watch(ctx, recorder{make(chan string, 1000)}), make(chan struct{})
		go func() {
			defer close(over)
			wait()
		}()
		stop()
		for epoch := range uint32(100) {
			o := work.Owner{Task: 1, Epoch: epoch}
			if err := s.EnqueueCommand(work.Command{Action: work.Free, Owner: o, Host: host.Name, GPUIDs: []string{host.GPUs[0].ID}}); err != nil {
				t.Fatal(err)
			}
		}
		<-over
	}
}

// emptyRunner has no programs.
type emptyRunner struct{ Runner }

func (emptyRunner) List(context.Context) ([]runner.Status, error) { return nil, nil }

func TestArrayEnvironment(t *testing.T) {
	env := []string{"A=1", "GPUPOOL_ARRAY_INDEX=forged"}
	s := specOf(work.Command{Spec: &work.Spec{Env: env}, Array: 12, Index: 3})
	if n := len(s.Env); n != 4 || s.Env[2] != "GPUPOOL_ARRAY_ID=12" || s.Env[3] != "GPUPOOL_ARRAY_INDEX=3" {
		t.Errorf("an array task gets %q", s.Env)
	}
	if s := specOf(work.Command{Spec: &work.Spec{Env: env}}); len(s.Env) != 2 {
		t.Errorf("a non-array task gets %q", s.Env)
	}
}

// A duplicate start can stay queued until the program has exited and is forgotten. It must not run again.
func TestLateStart(t *testing.T) {
	seen := &specRecorder{}
	h := Executor{GPUs: accessDriver{}, Programs: seen}
	w := work.Command{Action: work.Start, Owner: work.Owner{Task: 1, Epoch: 2}, Revision: 3, Spec: &work.Spec{}}
	for range 2 {
		if err := h.Accept(w); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := h.Do(t.Context(), w); err != nil {
		t.Fatal(err)
	}
	h.MarkExited(IDOf(w))
	seen.seen = nil
	if _, err := h.Do(t.Context(), w); err == nil || len(seen.seen) > 0 {
		t.Errorf("%d programs were started: %v", len(seen.seen), err)
	}
}
