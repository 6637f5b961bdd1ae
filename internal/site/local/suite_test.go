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

// breakableRunner fails every Stop while broken is set.
type breakableRunner struct {
	Runner
	broken atomic.Bool
}

var errInjected = errors.New("injected failure")

func (r *breakableRunner) Stop(ctx context.Context, id runner.ID, grace time.Duration, signal string) error {
	if r.broken.Load() {
		return errInjected
	}
	return r.Runner.Stop(ctx, id, grace, signal)
}

// lose removes a program and all its state.
func (r *breakableRunner) lose(t *testing.T, o work.Owner) {
	id := IDOf(work.Command{Owner: o})
	_ = r.Stop(t.Context(), id, 0, "") // Wait reports the outcome.
	_, err := r.Wait(t.Context(), id)
	if err == nil {
		err = r.Forget(t.Context(), id)
	}
	if err != nil {
		t.Error(err)
	}
}

// partialDriver reports a partial inventory, of its first host, while partial is set.
type partialDriver struct {
	driver.Driver
	partial atomic.Bool
}

func (d *partialDriver) Observe(ctx context.Context) (driver.Inventory, error) {
	inv, err := d.Driver.Observe(ctx)
	if d.partial.Load() {
		inv.Partial, inv.Hosts = true, inv.Hosts[:min(len(inv.Hosts), 1)]
	}
	return inv, err
}

// newFixture returns a site with two fake hosts.
func newFixture(t *testing.T, r Runner, every time.Duration) sitetest.Fixture {
	t.Helper()
	hosts, err := fake.ParseHosts("2x1xH100-80GB")
	if err != nil {
		t.Fatal(err)
	}
	d, err := fake.New(hosts, gpu.Builtin(), fake.Options{Times: fake.Times{SetMIG: -1, Whole: -1, Share: -1}})
	if err != nil {
		t.Fatal(err)
	}
	f, gpus := &breakableRunner{Runner: r}, &partialDriver{Driver: d}
	return sitetest.Fixture{Site: New(gpus, f, Options{PollInterval: every}), SetRunnerBroken: f.broken.Store, SetUnreachable: d.SetUnreachable, PartialInventory: gpus.partial.Store, LoseProgram: func(o work.Owner) { f.lose(t, o) }}
}

// simulatedFixture returns a site whose programs are timers.
func simulatedFixture(t *testing.T) sitetest.Fixture {
	r := programs.New()
	p := newFixture(t, r, time.Second)
	p.RunCommand, p.FailCommand, p.SetStartDelay = []string{"10h"}, []string{"0s", "badly"}, r.SetStartDelay
	return p
}

func bubble(t *testing.T, f func(*testing.T)) { synctest.Test(t, f) }

func TestFakeConforms(t *testing.T) { sitetest.Run(t, bubble, simulatedFixture) }

// plain runs processes, and refuses nothing.
type plain struct{ *process.Runner }

func (plain) ValidateContainer(work.Container) error { return nil }

func processes(t *testing.T, dir string) *process.Runner {
	t.Helper()
	r, err := process.New(dir, process.Options{ShimCommand: []string{os.Args[0], "__shim"}})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func inParallel(t *testing.T, f func(*testing.T)) {
	t.Parallel()
	f(t)
}

func TestProcessesConform(t *testing.T) {
	sitetest.Run(t, inParallel, func(t *testing.T) sitetest.Fixture {
		p := newFixture(t, plain{processes(t, t.TempDir())}, 50*time.Millisecond)
		p.RunCommand, p.FailCommand = []string{"sleep", "1000"}, []string{"sh", "-c", "exit 3"}
		return p
	})
}

func TestContainersConform(t *testing.T) {
	hosttest.Long(t)
	pod := podmantest.New(t)
	sitetest.Run(t, func(t *testing.T, f func(*testing.T)) { f(t) }, func(t *testing.T) sitetest.Fixture {
		dir := t.TempDir()
		p := newFixture(t, podman.New(processes(t, dir), dir, podman.Options{Command: pod.Command, Image: podmantest.Image, Pull: "never"}), 50*time.Millisecond)
		p.RunCommand, p.FailCommand = []string{"sleep", "1000"}, []string{"sh", "-c", "exit 3"}
		return p
	})
}

// mutantSite has a bug in how it accepts requests or in its reports.
type mutantSite struct {
	site.Site
	want    func(*Site, work.Command) error
	reports mutantReports
}

func (s mutantSite) EnqueueCommand(w work.Command) error {
	if s.want != nil {
		return s.want(s.Site.(*Site), w)
	}
	return s.Site.EnqueueCommand(w)
}

func (s mutantSite) Watch(ctx context.Context, to site.Reports) func() {
	s.reports.Reports = to
	return s.Site.Watch(ctx, s.reports)
}

// mutantReports alters a site's reports. A nil function leaves them unchanged.
type mutantReports struct {
	site.Reports
	saw      func(*driver.Inventory)
	failed   func(site.Reports, work.Command) bool // returns true if it replaced the report
	progress func()
	ended    func(*work.Owner, *work.Exit)
}

func (l mutantReports) ReportInventory(inv driver.Inventory) {
	if l.saw != nil {
		l.saw(&inv)
	}
	l.Reports.ReportInventory(inv)
}

func (l mutantReports) Failed(w work.Command, err error) {
	if l.failed == nil || !l.failed(l.Reports, w) {
		l.Reports.Failed(w, err)
	}
}

func (l mutantReports) Progress(w work.Command, what string) {
	if l.progress == nil {
		l.Reports.Progress(w, what)
	}
}

func (l mutantReports) Ended(o work.Owner, x work.Exit) error {
	if l.ended != nil {
		l.ended(&o, &x)
	}
	return l.Reports.Ended(o, x)
}

// acceptStale disables the rejection of stale requests.
func acceptStale(s *Site, w work.Command) error {
	s.executor.mu.Lock()
	s.executor.revisions = revisionTracker{}
	s.executor.mu.Unlock()
	return s.EnqueueCommand(w)
}

// Each conformance check catches a mutation.
func TestSuiteCatches(t *testing.T) {
	freed := func(to site.Reports, w work.Command) bool {
		if w.Action == work.Free {
			to.Done(w, nil)
		}
		return w.Action == work.Free
	}
	mutants := map[string]mutantSite{
		"repeated requests are idempotent": {want: func(s *Site, w work.Command) error {
			if w.Action == work.Start {
				w.Owner.Epoch += uint32(w.Revision)
				w.Revision++
			}
			return s.EnqueueCommand(w)
		}},
		"an unstored exit is reported again": {want: func(s *Site, w work.Command) error {
			if s.executor.hasExited(w) {
				s.executor.Programs.Forget(context.Background(), IDOf(w)) //nolint:errcheck // it has ended
			}
			return s.EnqueueCommand(w)
		}},
		"stale requests are rejected":    {want: acceptStale},
		"a stopped program never starts": {want: acceptStale},
		"a failed stop frees no slices": {reports: mutantReports{failed: func(to site.Reports, w work.Command) bool {
			return w.Action == work.Stop && to.Ended(w.Owner, work.Exit{LostReason: "it does not answer"}) == nil
		}}},
		"slices are held until they are freed":                {reports: mutantReports{failed: freed}},
		"an unreachable host keeps its programs":              {reports: mutantReports{saw: func(inv *driver.Inventory) { inv.Unreachable = nil }}},
		"a partial inventory is marked":                       {reports: mutantReports{saw: func(inv *driver.Inventory) { inv.Partial = false }}},
		"a missing program is reported as lost":               {reports: mutantReports{ended: func(_ *work.Owner, x *work.Exit) { x.LostReason = "" }}},
		"a program keeps its identity when its slices change": {reports: mutantReports{ended: func(o *work.Owner, _ *work.Exit) { o.Epoch++ }}},
		"a slow start reports progress":                       {reports: mutantReports{progress: func() {}}},
	}
	for _, c := range sitetest.Checks() {
		t.Run(c.Name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := simulatedFixture(t)
				bad, is := mutants[c.Name]
				bad.Site = p.Site
				p.Site = bad
				err := c.Run(t.Context(), p)
				if !is || err == nil {
					t.Fatalf("the mutant is missing (%t), or survived", !is)
				}
				t.Log(err)
			})
		})
	}
}
