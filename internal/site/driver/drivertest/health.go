package drivertest

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Injector makes the GPUs of a driver unhealthy.
//
// A verdict is the action that a GPU's health calls for: cordon it, drain it, or treat it as broken. A fault is an
// error of an application on the GPU.
type Injector struct {
	Verdict func(id string, v gpu.Verdict) // gpu.VerdictNone repairs the GPU
	Fault   func(id string, o work.Owner)  // injects an application fault on the owner's slice
}

// HealthChecks lists the rules for reporting unhealthy GPUs.
func HealthChecks(inject Injector) []Check {
	return []Check{
		{"cordons a GPU", withFixture(func(fx *fixture) { inject.checkVerdict(fx, gpu.VerdictCordon) })},
		{"drains a GPU", withFixture(func(fx *fixture) { inject.checkVerdict(fx, gpu.VerdictDrain) })},
		{"loses a GPU", withFixture(func(fx *fixture) { inject.checkVerdict(fx, gpu.VerdictBroken) })},
		{"reports application faults", withFixture(inject.checkFaults)},
	}
}

// checkVerdict makes one GPU of four unhealthy, and repairs it.
func (inject Injector) checkVerdict(fx *fixture, want gpu.Verdict) {
	p := fx.partOnGPU(1 /* host */, 0 /* GPU */, whole())
	fx.createSlices(p)
	id := p.Slices[0].GPUID

	// expect injects a verdict, and requires that the driver reports it.
	expect := func(v gpu.Verdict) {
		inject.Verdict(id, v)
		verdicts, _ := fx.observeHealth()
		fx.require(verdicts[id] == v, "the verdict on GPU %s is %q, want %q", id, verdicts[id], v)
	}
	expect(want)
	if want != gpu.VerdictBroken { // Existing allocations are unaffected.
		fx.expectObserved(p)
		fx.free(p)
	}
	expect(gpu.VerdictNone)
}

// checkFaults injects two faults on one GPU. The report of the first must not change after the second is injected.
func (inject Injector) checkFaults(fx *fixture) {
	p := fx.partOnGPU(0 /* host */, 0 /* GPU */, whole())
	fx.createSlices(p)
	id := p.Slices[0].GPUID

	// expect injects one more fault, requires that the driver now reports n, and returns the first of them.
	expect := func(n int) driver.Fault {
		inject.Fault(id, p.Owner)
		_, faults := fx.observeHealth()
		fx.require(len(faults[id]) == n, "%d faults were injected on GPU %s, got %+v", n, id, faults[id])
		return faults[id][0]
	}
	first, again := expect(1), expect(2)
	fx.require(first.Owner == p.Owner || first.Owner == work.Owner{}, "a fault on the slice of %v is attributed to %v",
		p.Owner, first.Owner)
	fx.require(again.At.Equal(first.At) && again.Code == first.Code && again.Owner == first.Owner,
		"a fault was shown as %+v, and then as %+v",
		first, again)
	fx.free(p)
}

// observeHealth validates the verdicts and faults, and returns them by GPU.
func (fx *fixture) observeHealth() (map[string]gpu.Verdict, map[string][]driver.Fault) {
	inv := fx.observe()
	listed := map[string]bool{}
	lastFaultAt := map[string]time.Time{}
	verdicts := map[string]gpu.Verdict{}
	faults := map[string][]driver.Fault{}
	for _, h := range inv.Hosts {
		for _, g := range h.GPUs {
			listed[g.ID] = true
		}
	}
	for _, v := range inv.Verdicts {
		fx.require(listed[v.GPUID] &&
			verdicts[v.GPUID] == gpu.VerdictNone &&
			v.Reason != "" &&
			v.Action != gpu.VerdictNone &&
			slices.Contains(gpu.Verdicts(), v.Action),
			"verdict %+v: want at most one for each listed GPU, with a valid action and a reason", v)
		verdicts[v.GPUID] = v.Action
	}
	for _, f := range inv.Faults {
		fx.require(listed[f.GPUID] && f.Code != "" && f.At.After(lastFaultAt[f.GPUID]),
			"fault %+v: want a listed GPU, a code, and a time after the previous fault's %v", f, lastFaultAt[f.GPUID])
		lastFaultAt[f.GPUID] = f.At
		faults[f.GPUID] = append(faults[f.GPUID], f)
	}
	return verdicts, faults
}
