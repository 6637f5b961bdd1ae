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

// heard keeps what a site reports, in order.
type heard struct{ said chan string }

func (h heard) Saw(driver.Inventory)                {}
func (h heard) Used([]driver.Sample, time.Duration) {}
func (h heard) Runs([]work.Owner)                   {}
func (h heard) Done(w work.Want, _ []string)        { h.said <- string(w.Do) }
func (h heard) Progress(work.Want, string)          {}
func (h heard) Failed(w work.Want, err error)       { h.said <- string(w.Do) + " failed: " + err.Error() }
func (h heard) Ended(work.Owner, int, work.Exit) error {
	h.said <- "ended"
	return nil
}

// needy is a driver whose programs need more than device ids.
type needy struct {
	driver.Driver
	err error
}

func (d needy) Access(_ context.Context, host string, o work.Owner) (driver.Access, error) {
	return driver.Access{Env: []string{"PIPE=/run/" + host}, Nodes: []string{"/dev/nvidia0"}, Mounts: []string{"/run/" + o.String()}}, d.err
}

// specs remembers what was started.
type specs struct {
	Runner
	seen []runner.Spec
}

func (r *specs) Start(_ context.Context, s runner.Spec) error {
	r.seen = append(r.seen, s)
	return nil
}

func (r *specs) List(context.Context) (out []runner.Status, _ error) {
	for _, s := range r.seen {
		out = append(out, runner.Status{ID: s.ID, State: runner.Running})
	}
	return out, nil
}

// gpus are those of one fake host.
func gpus(t *testing.T) (*fake.Driver, gpu.HostInfo) {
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

// TestAccess: a program is started with what its driver says that it must see, and not at
// all when the driver cannot say it.
func TestAccess(t *testing.T) {
	seen := &specs{}
	h := Hands{GPUs: needy{}, Programs: seen}
	o := work.Owner{Task: 1, Epoch: 2}
	w := work.Want{Do: work.Start, Host: "one", Owner: o, On: o, Spec: &work.Spec{}, Slices: []work.Slice{{Mode: gpu.ModeWhole}}}
	if _, err := h.Do(t.Context(), w); err != nil || len(seen.seen) != 1 {
		t.Fatalf("%d programs were started: %v", len(seen.seen), err)
	}
	s := seen.seen[0]
	if !slices.Contains(s.Env, "PIPE=/run/one") || !slices.Equal(s.Nodes, []string{"/dev/nvidia0"}) || !slices.Equal(s.Shared, []string{"/run/1.2.0"}) {
		t.Errorf("it was started with env %q, nodes %q, paths %q", s.Env, s.Nodes, s.Shared)
	}
	h.GPUs = needy{err: errors.New("planted")}
	if _, err := h.Do(t.Context(), w); err != nil {
		t.Errorf("a program that runs is said not to have started: %v", err)
	}
	w.Owner.Task++
	if _, err := h.Do(t.Context(), w); err == nil || len(seen.seen) != 1 {
		t.Errorf("a program was started although what it must see was not known: %v", err)
	}
}

// TestInOrder: what is wanted for one owner is done in the order in which it was wanted, however
// long that takes; and nothing is answered once the watch is over.
func TestInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, host := gpus(t)
		s := New(d, &specs{Runner: none{}}, Options{})
		to := heard{make(chan string, 10)}
		ctx, stop := context.WithCancel(t.Context())
		wait := s.Watch(ctx, to)
		d.Slow(time.Second)
		share := func(do work.Do, milli int) work.Want {
			return work.Want{Do: do, Owner: work.Owner{Task: 1, Epoch: 1}, Tenant: "a", Host: host.Name, GPUIDs: []string{host.GPUs[0].ID},
				Slices: []work.Slice{{Mode: gpu.ModeShared, Share: &work.Share{Milli: milli, MemMiB: 1000}, Milli: milli}}}
		}
		for _, w := range []work.Want{share(work.Carve, 500), share(work.Resize, 200), share(work.Free, 0)} {
			if err := s.Want(w); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(time.Minute)
		if got := []string{<-to.said, <-to.said, <-to.said}; strings.Join(got, " ") != "carve resize free" {
			t.Errorf("answers came in the order %q", got)
		}
		d.Slow(-1) // it hangs from now on
		next := share(work.Carve, 500)
		next.Owner.Epoch++
		if err := s.Want(next); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
		stop()
		wait()
		if len(to.said) != 0 {
			t.Errorf("after its end it said %q", <-to.said)
		}
	})
}

// blind is a driver that sees nothing, and counts what was heard of that.
type blind struct {
	driver.Driver
	heard
	used int
}

func (*blind) Observe(context.Context) (driver.Inventory, error) {
	return driver.Inventory{}, errors.New("planted")
}
func (*blind) Usage(context.Context) ([]driver.Sample, error) { return nil, errors.New("planted") }
func (b *blind) Used([]driver.Sample, time.Duration)          { b.used++ }

// TestBlind: while the GPUs cannot be looked at, it is said again and again that nothing is
// known of their use. Else whoever was judged to idle before would lose them.
func TestBlind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &blind{}
		ctx, stop := context.WithCancel(t.Context())
		wait := New(b, none{}, Options{Every: time.Second}).Watch(ctx, b)
		time.Sleep(time.Minute)
		stop()
		wait()
		if b.used < 50 {
			t.Errorf("it was said %d times in a minute, want each second", b.used)
		}
	})
}

// TestEndedElsewhere: a program that ended while another server led keeps no slices from being freed.
func TestEndedElsewhere(t *testing.T) {
	d, host := gpus(t)
	s := New(d, none{}, Options{})
	o := work.Owner{Task: 1, Epoch: 1}
	if err := s.hands.Accept(work.Want{Do: work.Start, Owner: o, On: o}); err != nil {
		t.Fatal(err)
	}
	to := heard{make(chan string, 10)}
	ctx, stop := context.WithCancel(t.Context())
	defer s.Watch(ctx, to)()
	defer stop()
	if err := s.Want(work.Want{Do: work.Free, Owner: o, Host: host.Name}); err != nil {
		t.Fatal(err)
	}
	if got := <-to.said; got != "free" {
		t.Error(got)
	}
}

// rooted has a program that can go on nowhere but where it was.
type rooted struct{ none }

func (rooted) Resume(context.Context, runner.ID, []string, []string) error {
	return freeze.ErrElsewhere
}
func (rooted) Wait(ctx context.Context, _ runner.ID) (runner.Status, error) {
	<-ctx.Done()
	return runner.Status{}, ctx.Err()
}

// TestWakeRefused: the slices that a program could not go on on are free again.
func TestWakeRefused(t *testing.T) {
	d, host := gpus(t)
	s := New(d, rooted{}, Options{})
	to := heard{make(chan string, 10)}
	ctx, stop := context.WithCancel(t.Context())
	defer s.Watch(ctx, to)()
	defer stop()
	program, slices := work.Owner{Task: 1, Epoch: 1}, work.Owner{Task: 1, Epoch: 2}
	for _, w := range []work.Want{{Do: work.Resume, Owner: program, On: slices}, {Do: work.Free, Owner: slices, Host: host.Name}} {
		if err := s.Want(w); err != nil {
			t.Fatal(err)
		}
		if got := <-to.said; got != "free" && got != "resume failed: "+freeze.ErrElsewhere.Error() {
			t.Error(got)
		}
	}
}

// TestWantedAtTheEnd: what is wanted while the watch ends begins nothing that outlives it. The race
// detector sees whether it did.
func TestWantedAtTheEnd(t *testing.T) {
	for range 100 {
		d, host := gpus(t)
		s := New(d, none{}, Options{})
		ctx, stop := context.WithCancel(t.Context())
		wait, over := s.Watch(ctx, heard{make(chan string, 1000)}), make(chan struct{})
		go func() {
			defer close(over)
			wait()
		}()
		stop()
		for epoch := range uint32(100) {
			o := work.Owner{Task: 1, Epoch: epoch}
			if err := s.Want(work.Want{Do: work.Free, Owner: o, Host: host.Name, GPUIDs: []string{host.GPUs[0].ID}}); err != nil {
				t.Fatal(err)
			}
		}
		<-over
	}
}

// none has no programs.
type none struct{ Runner }

func (none) List(context.Context) ([]runner.Status, error) { return nil, nil }

func TestArrayEnvironment(t *testing.T) {
	env := []string{"A=1", "GPUPOOL_ARRAY_INDEX=forged"}
	s := specOf(work.Want{Spec: &work.Spec{Env: env}, Array: 12, Index: 3})
	if n := len(s.Env); n != 4 || s.Env[2] != "GPUPOOL_ARRAY_ID=12" || s.Env[3] != "GPUPOOL_ARRAY_INDEX=3" {
		t.Errorf("a task of an array gets %q", s.Env)
	}
	if s := specOf(work.Want{Spec: &work.Spec{Env: env}}); len(s.Env) != 2 {
		t.Errorf("a task of no array gets %q", s.Env)
	}
}

// TestLateStart: a start that is wanted twice may wait its turn until the program has ended and is
// forgotten. It must not run again.
func TestLateStart(t *testing.T) {
	seen := &specs{}
	h := Hands{GPUs: needy{}, Programs: seen}
	w := work.Want{Do: work.Start, Owner: work.Owner{Task: 1, Epoch: 2}, Revision: 3, Spec: &work.Spec{}}
	for range 2 {
		if err := h.Accept(w); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := h.Do(t.Context(), w); err != nil {
		t.Fatal(err)
	}
	h.Ended(IDOf(w))
	seen.seen = nil
	if _, err := h.Do(t.Context(), w); err == nil || len(seen.seen) > 0 {
		t.Errorf("%d programs were started: %v", len(seen.seen), err)
	}
}
