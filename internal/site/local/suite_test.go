package local

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/runner"
	programs "github.com/gpupool/gpupool/internal/site/runner/fake"
	"github.com/gpupool/gpupool/internal/site/runner/podman"
	"github.com/gpupool/gpupool/internal/site/runner/podman/podmantest"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim"
	"github.com/gpupool/gpupool/internal/site/sitetest"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "__shim" {
		os.Exit(shim.Main(os.Args[2:]))
	}
	os.Exit(m.Run())
}

// fragile is a runner that can neither end a program nor say how it is, when it is told so.
type fragile struct {
	Runner
	broken atomic.Bool
}

var errPlanted = errors.New("told to fail")

func (r *fragile) Stop(ctx context.Context, id runner.ID, grace time.Duration, signal string) error {
	if r.broken.Load() {
		return errPlanted
	}
	return r.Runner.Stop(ctx, id, grace, signal)
}

// lose lets a program vanish, and what was known of it.
func (r *fragile) lose(t *testing.T, o work.Owner) {
	id := IDOf(work.Want{Owner: o})
	_ = r.Stop(t.Context(), id, 0, "") // Wait says what came of it
	_, err := r.Wait(t.Context(), id)
	if err == nil {
		err = r.Forget(t.Context(), id)
	}
	if err != nil {
		t.Error(err)
	}
}

// place is a site of two fake hosts over a runner.
func place(t *testing.T, r Runner, every time.Duration) sitetest.Place {
	t.Helper()
	hosts, err := fake.ParseHosts("2x1xH100-80GB")
	if err != nil {
		t.Fatal(err)
	}
	d, err := fake.New(hosts, gpu.Builtin(), fake.Options{Times: fake.Times{SetMIG: -1, Whole: -1, Share: -1}})
	if err != nil {
		t.Fatal(err)
	}
	f := &fragile{Runner: r}
	return sitetest.Place{Site: New(d, f, Options{Every: every}), Break: f.broken.Store, Mute: d.MuteHost, Part: d.ShowPart, Lose: func(o work.Owner) { f.lose(t, o) }}
}

// clockwork is a site that does not exist: the clock is all that takes time.
func clockwork(t *testing.T) sitetest.Place {
	r := programs.New()
	p := place(t, r, time.Second)
	p.Runs, p.Fails, p.Slow = []string{"10h"}, []string{"0s", "badly"}, r.Slow
	return p
}

func bubble(t *testing.T, f func(*testing.T)) { synctest.Test(t, f) }

func TestFakeConforms(t *testing.T) { sitetest.Run(t, bubble, clockwork) }

// plain runs processes, and refuses nothing.
type plain struct{ *process.Runner }

func (plain) Refuses(work.Container) error { return nil }

func processes(t *testing.T, dir string) *process.Runner {
	t.Helper()
	r, err := process.New(dir, process.Options{ShimCommand: []string{os.Args[0], "__shim"}})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func beside(t *testing.T, f func(*testing.T)) {
	t.Parallel()
	f(t)
}

func TestProcessesConform(t *testing.T) {
	sitetest.Run(t, beside, func(t *testing.T) sitetest.Place {
		p := place(t, plain{processes(t, t.TempDir())}, 50*time.Millisecond)
		p.Runs, p.Fails = []string{"sleep", "1000"}, []string{"sh", "-c", "exit 3"}
		return p
	})
}

func TestContainersConform(t *testing.T) {
	hosttest.Long(t)
	pod := podmantest.New(t)
	sitetest.Run(t, func(t *testing.T, f func(*testing.T)) { f(t) }, func(t *testing.T) sitetest.Place {
		dir := t.TempDir()
		p := place(t, podman.New(processes(t, dir), dir, podman.Options{Command: pod.Command, Image: podmantest.Image, Pull: "never"}), 50*time.Millisecond)
		p.Runs, p.Fails = []string{"sleep", "1000"}, []string{"sh", "-c", "exit 3"}
		return p
	})
}

// liar is a site with a planted fault: in what it takes in, or in what it reports.
type liar struct {
	site.Site
	want func(*Site, work.Want) error
	lies lies
}

func (s liar) Want(w work.Want) error {
	if s.want != nil {
		return s.want(s.Site.(*Site), w)
	}
	return s.Site.Want(w)
}

func (s liar) Watch(ctx context.Context, to site.Reports) func() {
	s.lies.Reports = to
	return s.Site.Watch(ctx, s.lies)
}

// lies are told in place of the truth; nil = the truth.
type lies struct {
	site.Reports
	saw      func(*driver.Inventory)
	failed   func(site.Reports, work.Want) bool // whether it told something else
	progress func()
	ended    func(*work.Owner, *int, *work.Exit)
}

func (l lies) Saw(inv driver.Inventory) {
	if l.saw != nil {
		l.saw(&inv)
	}
	l.Reports.Saw(inv)
}

func (l lies) Failed(w work.Want, err error) {
	if l.failed == nil || !l.failed(l.Reports, w) {
		l.Reports.Failed(w, err)
	}
}

func (l lies) Progress(w work.Want, what string) {
	if l.progress == nil {
		l.Reports.Progress(w, what)
	}
}

func (l lies) Ended(o work.Owner, program int, x work.Exit) error {
	if l.ended != nil {
		l.ended(&o, &program, &x)
	}
	return l.Reports.Ended(o, program, x)
}

// forgetful takes everything in, as if it had never been told anything.
func forgetful(s *Site, w work.Want) error {
	s.hands.mu.Lock()
	s.hands.told = told{}
	s.hands.mu.Unlock()
	return s.Want(w)
}

// TestSuiteCatches shows that each rule of the suite finds a fault.
func TestSuiteCatches(t *testing.T) {
	freed := func(to site.Reports, w work.Want) bool {
		if w.Do == work.Free {
			to.Done(w, nil)
		}
		return w.Do == work.Free
	}
	planted := map[string]liar{
		"what is told twice is done once": {want: func(s *Site, w work.Want) error {
			if w.Do == work.Start {
				w.Owner.Epoch += uint32(w.Revision)
				w.Revision++
			}
			return s.Want(w)
		}},
		"an end that was not kept is told again": {want: func(s *Site, w work.Want) error {
			if s.hands.gone(w) {
				s.hands.Programs.Forget(context.Background(), IDOf(w)) //nolint:errcheck // it has ended
			}
			return s.Want(w)
		}},
		"a late word brings nothing back":             {want: forgetful},
		"a program that was told to end never starts": {want: forgetful},
		"an error frees nothing on which something may run": {lies: lies{failed: func(to site.Reports, w work.Want) bool {
			return w.Do == work.Stop && to.Ended(w.Owner, 0, work.Exit{Lost: "it does not answer"}) == nil
		}}},
		"slices are taken until they are reported free":       {lies: lies{failed: freed}},
		"a host that does not answer keeps its work":          {lies: lies{saw: func(inv *driver.Inventory) { inv.Away = nil }}},
		"what a list lacks that is not whole is not gone":     {lies: lies{saw: func(inv *driver.Inventory) { inv.Part = false }}},
		"a program that was seen and is missing is lost":      {lies: lies{ended: func(_ *work.Owner, _ *int, x *work.Exit) { x.Lost = "" }}},
		"a program keeps its identity when its slices change": {lies: lies{ended: func(o *work.Owner, _ *int, _ *work.Exit) { o.Epoch++ }}},
		"programs come and go on one lease":                   {lies: lies{ended: func(_ *work.Owner, n *int, _ *work.Exit) { *n = 0 }}},
		"a slow start is not silent":                          {lies: lies{progress: func() {}}},
	}
	for _, c := range sitetest.Checks() {
		t.Run(c.Name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := clockwork(t)
				bad, is := planted[c.Name]
				bad.Site = p.Site
				p.Site = bad
				err := c.Run(t.Context(), p)
				if !is || err == nil {
					t.Fatalf("nothing was planted (%t), or it was not found", !is)
				}
				t.Log(err)
			})
		})
	}
}
