// Package sitetest is the conformance suite for sites: the backends, local or Kubernetes, that allocate GPU slices and
// run tasks' programs on the scheduler's requests (work.Command).
//
// A typical check allocates GPUs or GPU fractions to one task member (a work.Owner), starts and stops a program on
// them, and frees them. Site.EnqueueCommand only accepts or rejects each request, so the check then waits for the site
// to report the result. The checks run in real time or in a synctest bubble; their own cost does not matter.
package sitetest

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Fixture is a site under test, with hooks for fault injection. It must have two hosts, each with an unpartitioned
// GPU. Checks that need a nil hook are skipped.
type Fixture struct {
	Site          site.Site
	RunCommand    []string // a command that runs until it is stopped
	FailCommand   []string // a command that exits immediately with code 3
	WholeGPUsOnly bool     // the site supports only whole GPUs, and cannot suspend

	SetRunnerBroken  func(on bool)              // makes querying and stopping programs fail
	LoseProgram      func(o work.Owner)         // removes a program and all its state
	SetUnreachable   func(host string, on bool) // makes a host unreachable
	PartialInventory func(on bool)              // makes the inventory partial
	SetStartDelay    func(t time.Duration)      // delays starts
}

// Check is one conformance test. It returns an error instead of failing a test, so that mutation tests can show
// that it catches a faulty site.
type Check struct {
	Name      string
	Supported func(Fixture) bool // reports whether the site supports this check
	Run       func(ctx context.Context, f Fixture) error
}

// Checks returns all conformance tests.
func Checks() []Check {
	always := func(Fixture) bool { return true }
	suspends := func(f Fixture) bool { return !f.WholeGPUsOnly }
	return []Check{
		{"repeated requests are idempotent", always, withHarness(checkIdempotence)},
		{"stale requests are rejected", always, withHarness(checkStaleRequests)},
		{"a stopped program never starts", always, withHarness(checkStopBeforeStart)},
		{
			"a failed stop frees no slices",
			func(f Fixture) bool { return f.SetRunnerBroken != nil },
			withHarness(checkErrorsFreeNothing),
		},
		{"slices are held until they are freed", suspends, withHarness(checkSlicesHeldUntilFreed)},
		{
			"an unreachable host keeps its programs",
			func(f Fixture) bool { return f.SetUnreachable != nil },
			withHarness(checkUnreachableHost),
		},
		{
			"a partial inventory is marked",
			func(f Fixture) bool { return f.PartialInventory != nil },
			withHarness(checkPartialInventory),
		},
		{
			"a missing program is reported as lost",
			func(f Fixture) bool { return f.LoseProgram != nil },
			withHarness(checkLostProgram),
		},
		{"an unstored exit is reported again", always, withHarness(checkUnstoredExit)},
		{"a program keeps its identity when its slices change", suspends, withHarness(checkResumeOnNewSlices)},
		{
			"a slow start reports progress",
			func(f Fixture) bool { return f.SetStartDelay != nil },
			withHarness(checkSlowStart),
		},
	}
}

// Run runs the conformance suite. wrap runs each check, for example in a synctest bubble, and open returns a new,
// empty site.
func Run(t *testing.T, wrap func(*testing.T, func(*testing.T)), open func(*testing.T) Fixture) {
	for _, c := range Checks() {
		t.Run(c.Name, func(t *testing.T) {
			wrap(t, func(t *testing.T) {
				f := open(t)
				if !c.Supported(f) {
					t.Skip("the site does not support this check")
				}
				if err := c.Run(t.Context(), f); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// reportTimeout ends a check that hangs. No result depends on it.
const reportTimeout = time.Minute

// harness drives a site during one check. Its methods abort the check at the first violation, like t.Fatal.
type harness struct {
	Fixture
	ctx      context.Context
	unwatch  func()
	recorder *recorder
	hosts    []gpu.HostInfo
	revision uint64 // of the last request that was built
	lastTask work.TaskID
}

// violation is the panic value that aborts a check.
type violation struct{ error }

// withHarness turns a check into a function that returns its violation.
func withHarness(check func(*harness)) func(context.Context, Fixture) error {
	return func(ctx context.Context, f Fixture) (err error) {
		h := &harness{Fixture: f, ctx: ctx}
		h.watch()
		defer func() {
			r := recover()
			if v, ok := r.(violation); ok {
				err = v.error
			} else if r != nil {
				panic(r)
			}
			h.unwatch()
		}()
		inv := h.nextInventory()
		h.require(len(inv.Hosts) >= 2 && len(inv.Hosts[1].GPUs) > 0 && len(inv.Parts) == 0,
			"expected two empty hosts with a GPU each, got %+v", inv)
		h.hosts = inv.Hosts
		check(h)
		return nil
	}
}

func (h *harness) require(ok bool, format string, args ...any) {
	if !ok {
		panic(violation{fmt.Errorf(format, args...)})
	}
}

// watch starts a new watch, as a new leader does.
func (h *harness) watch() {
	ctx, stop := context.WithCancel(h.ctx)
	h.recorder = &recorder{changed: make(chan struct{})}
	wait := h.Site.Watch(ctx, h.recorder)
	h.unwatch = func() {
		stop()
		wait()
	}
}

func (h *harness) newOwner() work.Owner {
	h.lastTask++
	return work.Owner{Task: h.lastTask, Epoch: 1}
}

// sliceRequest builds a request for a share of the first GPU, or for all of it if the site has only whole GPUs.
// milli is the share in thousandths of a GPU.
func (h *harness) sliceRequest(do work.Action, o work.Owner, milli int) work.Command {
	h.revision++
	host := h.hosts[0]
	slice := work.Slice{Mode: gpu.ModeShared, Milli: milli, Share: &work.Share{Milli: milli, MemMiB: 1000}}
	if h.WholeGPUsOnly {
		slice = work.Slice{Mode: gpu.ModeWhole, Milli: 1000}
	}
	return work.Command{
		Action:   do,
		Revision: h.revision,
		Site:     host.Driver,
		Host:     host.Name,
		Owner:    o,
		Tenant:   "a",
		GPUIDs:   []string{host.GPUs[0].ID},
		Slices:   []work.Slice{slice},
	}
}

// programRequest builds a request for a program on an owner's slices.
func (h *harness) programRequest(do work.Action, o work.Owner, command []string) work.Command {
	req := h.sliceRequest(do, o, 500)
	req.SlicesOwner = o
	req.Devices = []string{h.hosts[0].GPUs[0].ID}
	req.Spec = &work.Spec{Tenant: "a", Pool: "p", Command: command}
	return req
}

// expectDone sends requests that must succeed.
func (h *harness) expectDone(all ...work.Command) {
	for _, req := range all {
		x := h.send(req)
		h.require(x.kind == "done", "%s %s: want success, got %q: %v", req.Action, req.Owner, x.kind, x.err)
	}
}

// expectFailed sends a request that must be accepted and then fail.
func (h *harness) expectFailed(reason string, req work.Command) {
	x := h.send(req)
	h.require(x.kind == "failed", "%s %s was %s; want it to fail, as %s", req.Action, req.Owner, x.kind, reason)
}

// expectStale sends requests that must be rejected as stale.
func (h *harness) expectStale(all ...work.Command) {
	for _, req := range all {
		h.require(h.Site.EnqueueCommand(req) != nil, "%s %s of revision %d was accepted, want it rejected as stale",
			req.Action, req.Owner, req.Revision)
	}
}

// send enqueues a request, which the site must accept, and waits for its result.
func (h *harness) send(req work.Command) report {
	from := h.recorder.count()
	err := h.Site.EnqueueCommand(req)
	h.require(err == nil, "%s %s was rejected: %v", req.Action, req.Owner, err)
	return h.awaitReport(from, fmt.Sprintf("answer to %s %s", req.Action, req.Owner), func(x report) bool {
		return x.kind != "progress" &&
			x.command.Action == req.Action &&
			x.command.Owner == req.Owner
	})
}

// launch starts a program on the slices of a new owner.
func (h *harness) launch(milli int, command []string) work.Owner {
	o := h.newOwner()
	h.expectDone(h.sliceRequest(work.CreateSlices, o, milli), h.programRequest(work.Start, o, command))
	return o
}

func (h *harness) free(o work.Owner) { h.expectDone(h.sliceRequest(work.Free, o, 0)) }

// awaitExit waits for a program's exit.
// Program 0 is the task's own command.
func (h *harness) awaitExit(o work.Owner) work.Exit {
	return h.awaitReport(0, "end of "+o.String(), func(x report) bool {
		return x.kind == "ended" && x.command.Owner == o
	}).exit
}

// stop ends a program and frees its slices.
func (h *harness) stop(o work.Owner) {
	h.expectDone(h.programRequest(work.Stop, o, nil))
	x := h.awaitExit(o)
	h.require(x.LostReason == "", "%s was stopped, and exited with %+v", o, x)
	h.free(o)
}

// nextInventory waits for the next inventory report.
func (h *harness) nextInventory() driver.Inventory {
	return h.awaitReport(h.recorder.count(), "inventory", func(x report) bool { return x.kind == "inventory" }).inv
}

// expectSlices checks whether the next inventory has an owner's slices.
func (h *harness) expectSlices(o work.Owner, want bool, when string) {
	h.nextInventory() // This one may have been taken before the last change.
	found := slices.ContainsFunc(h.nextInventory().Parts, func(s driver.ObservedPart) bool { return s.Owner == o })
	h.require(found == want, "%s, the slices of %s exist: %t", when, o, found)
}

// expectCapacity requires that a share of that size is free.
func (h *harness) expectCapacity(o work.Owner, milli int) {
	h.expectDone(h.sliceRequest(work.CreateSlices, o, milli), h.sliceRequest(work.Free, o, 0))
}

// expectNoExit requires that no program has been reported as ended.
func (h *harness) expectNoExit(detail string) {
	for _, x := range h.recorder.snapshot() {
		h.require(x.kind != "ended", "%s is reported as exited, %s", x.command.Owner, detail)
	}
}
