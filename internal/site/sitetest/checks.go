package sitetest

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// These checks send the scheduler's requests to a site (an execution backend). An owner is one member of a task.
// work.CreateSlices allocates its slices (GPUs or GPU fractions), and work.Free releases them. Sizes such as 500 are
// thousandths of a GPU, and all owners share one GPU.
// RunCommand runs until it is stopped, and FailCommand exits with code 3.
//
// A request gets its revision when it is built, not when it is sent. It is stale once the site has accepted a later
// revision for the same slices or program.
//
// The text passed to expectFailed, expectSlices and expectNoExit only completes the failure message. For example,
// expectNoExit("and runs") fails with "OWNER is reported as exited, and runs".

// checkIdempotence sends each request several times.
func checkIdempotence(h *harness) {
	o := h.newOwner()
	createSlices := h.sliceRequest(work.CreateSlices, o, 500)
	start := h.programRequest(work.Start, o, h.RunCommand)
	h.expectDone(createSlices, createSlices, start, start, start)
	h.stop(o)
}

// checkStaleRequests replays requests after they have been superseded.
func checkStaleRequests(h *harness) {
	if h.WholeGPUsOnly {
		checkStaleRequestsWholeGPUs(h)
		return
	}
	o, other := h.newOwner(), h.newOwner()
	createSlices := h.sliceRequest(work.CreateSlices, o, 500)
	start := h.programRequest(work.Start, o, h.RunCommand)
	large, small := h.sliceRequest(work.Resize, o, 600), h.sliceRequest(work.Resize, o, 200)
	pause := h.programRequest(work.Suspend, o, nil)
	resume := h.programRequest(work.Resume, o, nil)
	h.expectDone(createSlices, start, large, small, pause, resume)
	h.expectStale(large, pause, start)
	h.expectCapacity(other, 800) // The stale resize to 600 had no effect.
	h.stop(o)
	h.expectStale(createSlices, start, large, small, resume)
	h.expectSlices(o, false, "after they were freed")
}

// checkStaleRequestsWholeGPUs is the variant for sites (execution backends) that cannot resize or suspend. A suspend
// must fail harmlessly.
func checkStaleRequestsWholeGPUs(h *harness) {
	o := h.newOwner()
	createSlices := h.sliceRequest(work.CreateSlices, o, 0)
	start := h.programRequest(work.Start, o, h.RunCommand)
	pause := h.programRequest(work.Suspend, o, nil)
	h.expectDone(createSlices, start)
	h.expectFailed("it cannot be suspended", pause)
	h.expectStale(start)
	h.stop(o)
	h.expectStale(createSlices, start, pause)
	h.expectSlices(o, false, "after they were freed")
}

// checkStopBeforeStart delivers a stop before the start that it supersedes.
func checkStopBeforeStart(h *harness) {
	o := h.newOwner()
	start := h.programRequest(work.Start, o, h.RunCommand)
	h.expectDone(h.sliceRequest(work.CreateSlices, o, 500), h.programRequest(work.Stop, o, nil))
	x := h.awaitExit(o)
	h.require(x.LostReason != "", "a program that never started ended with %+v; want it lost", x)
	h.expectStale(start)
	h.free(o)
}

// checkErrorsFreeNothing makes a stop fail. The program may still be running, so its slices must stay allocated.
func checkErrorsFreeNothing(h *harness) {
	o := h.launch(700, h.RunCommand)
	h.SetRunnerBroken(true)
	h.expectFailed("the runner is broken", h.programRequest(work.Stop, o, nil))
	h.expectFailed("its program may run", h.sliceRequest(work.Free, o, 0))
	h.expectFailed("the GPU is in use", h.sliceRequest(work.CreateSlices, h.newOwner(), 700))
	h.SetRunnerBroken(false)
	h.expectNoExit("and runs")
	h.stop(o)
}

// checkSlicesHeldUntilFreed resumes a suspended program before its slices are freed.
func checkSlicesHeldUntilFreed(h *harness) {
	o := h.launch(700, h.RunCommand)
	h.expectDone(h.programRequest(work.Suspend, o, nil))
	h.expectFailed("the slices are not freed yet", h.sliceRequest(work.CreateSlices, h.newOwner(), 700))
	h.expectDone(h.programRequest(work.Resume, o, nil))
	h.expectFailed("its program runs again", h.sliceRequest(work.Free, o, 0))
	h.expectSlices(o, true, "while they are in use")
	h.stop(o)
	h.expectCapacity(h.newOwner(), 700)
}

// checkUnreachableHost makes a host unreachable for a while. Its slices and its program must survive that.
func checkUnreachableHost(h *harness) {
	o := h.launch(500, h.RunCommand)
	host := h.hosts[0].Name
	h.SetUnreachable(host, true)
	h.nextInventory() // This inventory may have been taken before the host fell silent.
	inv := h.nextInventory()
	reachable := slices.ContainsFunc(inv.Hosts, func(info gpu.HostInfo) bool { return info.Name == host })
	h.require(!reachable && slices.Contains(inv.Unreachable, host),
		"host %s is unreachable, but is listed as present (%t) or missing from the unreachable hosts %v",
		host, reachable, inv.Unreachable)
	h.SetUnreachable(host, false)
	h.expectSlices(o, true, "when their host answers again")
	h.expectNoExit("and only its host did not answer")
	h.stop(o)
}

// checkPartialInventory requires that an inventory that omits hosts is marked as partial.
func checkPartialInventory(h *harness) {
	h.PartialInventory(true)
	defer h.PartialInventory(false)
	inv := h.nextInventory()
	h.require(inv.Partial || len(inv.Hosts)+len(inv.Unreachable) >= len(h.hosts),
		"of %d hosts only %d are reported, and the inventory is not marked as partial",
		len(h.hosts), len(inv.Hosts))
}

// checkLostProgram removes a program between two watches, as during a server restart.
func checkLostProgram(h *harness) {
	o := h.launch(500, h.RunCommand)
	h.unwatch()
	h.LoseProgram(o)
	h.watch()
	h.expectDone(h.programRequest(work.Watch, o, nil))
	x := h.awaitExit(o)
	h.require(x.LostReason != "", "a program that vanished ended with %+v; want it lost", x)
	h.free(o)
}

// checkUnstoredExit lets a program exit while the journal is unavailable, so the next leader repeats the start request.
// The site must accept it and report the original exit; if the request failed, the task would be retried and so run
// twice.
func checkUnstoredExit(h *harness) {
	h.recorder.rejectExits.Store(true)
	o := h.launch(500, h.FailCommand)
	h.awaitExit(o)
	h.unwatch()
	h.watch()
	h.expectDone(h.programRequest(work.Start, o, h.RunCommand))
	x := h.awaitExit(o)
	h.require(x.Code == 3, "it ended with %+v; want code 3 from a single run", x)
	h.free(o)
}

// checkResumeOnNewSlices suspends a program, and resumes it on the slices of a later epoch (a new allocation).
func checkResumeOnNewSlices(h *harness) {
	o := h.launch(500, h.RunCommand)
	later := o
	later.Epoch++
	h.expectDone(h.programRequest(work.Suspend, o, nil), h.sliceRequest(work.Free, o, 0), h.sliceRequest(work.CreateSlices, later, 300))
	resume := h.programRequest(work.Resume, o, nil)
	stop := h.programRequest(work.Stop, o, nil)
	resume.SlicesOwner = later
	stop.SlicesOwner = later
	h.expectDone(resume)
	h.expectFailed("the program uses it now", h.sliceRequest(work.Free, later, 0))
	h.expectDone(stop)
	x := h.awaitExit(o)
	h.require(x.LostReason == "", "it ended with %+v", x)
	h.free(later)
}

// checkSlowStart requires progress reports during a slow start, because the scheduler times out after 30 s of
// silence.
func checkSlowStart(h *harness) {
	h.SetStartDelay(40 * time.Second)
	defer h.SetStartDelay(0)
	o := h.newOwner()
	start := h.programRequest(work.Start, o, h.RunCommand)
	h.expectDone(h.sliceRequest(work.CreateSlices, o, 500))
	last := time.Now()
	h.expectDone(start)
	for _, x := range h.recorder.snapshot() {
		if x.command.Action == work.Start {
			h.require(x.at.Sub(last) <= 10*time.Second, "its start was silent for %s", x.at.Sub(last))
			last = x.at
		}
	}
	h.stop(o)
}
