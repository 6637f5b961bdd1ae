package drivertest

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Injector makes the GPUs of a driver unhealthy.
type Injector struct {
	Verdict func(id string, v gpu.Verdict) // gpu.VerdictNone repairs the GPU
	Fault   func(id string, o work.Owner)  // reports a fault of a program on its slice
}

// HealthChecks lists the rules for what a driver reports of unhealthy GPUs.
func HealthChecks(inject Injector) []Check {
	return []Check{
		{"wants no new work", onBench(func(b *bench) { inject.checkVerdict(b, gpu.VerdictCordon) })},
		{"wants a GPU drained", onBench(func(b *bench) { inject.checkVerdict(b, gpu.VerdictDrain) })},
		{"loses a GPU", onBench(func(b *bench) { inject.checkVerdict(b, gpu.VerdictBroken) })},
		{"reports faults of programs", onBench(inject.checkFaults)},
	}
}

// checkVerdict makes one GPU of four unhealthy, and repairs it.
func (inject Injector) checkVerdict(b *bench, want gpu.Verdict) {
	p := b.on(1, 0, whole())
	b.carve(p)
	id := p.Slices[0].GPUID
	expect := func(v gpu.Verdict) {
		inject.Verdict(id, v)
		verdicts, _ := b.observeHealth()
		b.require(verdicts[id] == v, "the verdict on GPU %s is %q, want %q", id, verdicts[id], v)
	}
	expect(want)
	if want != gpu.VerdictBroken { // what stands there goes on
		b.expectStanding(p)
		b.free(p)
	}
	expect(gpu.VerdictNone)
}

// checkFaults injects two faults on one GPU. The first must not change when the second comes.
func (inject Injector) checkFaults(b *bench) {
	p := b.on(0, 0, whole())
	b.carve(p)
	id := p.Slices[0].GPUID
	expect := func(n int) driver.Fault {
		inject.Fault(id, p.Owner)
		_, faults := b.observeHealth()
		b.require(len(faults[id]) == n, "%d faults were reported of GPU %s, shown are %+v", n, id, faults[id])
		return faults[id][0]
	}
	first, again := expect(1), expect(2)
	b.require(first.Owner == p.Owner || first.Owner == work.Owner{}, "a fault on the slice of %v is said to be one of %v", p.Owner, first.Owner)
	b.require(again.At.Equal(first.At) && again.Code == first.Code && again.Owner == first.Owner, "a fault was shown as %+v, and then as %+v", first, again)
	b.free(p)
}

// observeHealth returns verdicts and faults by GPU, once it has checked them against the port's contract.
func (b *bench) observeHealth() (map[string]gpu.Verdict, map[string][]driver.Fault) {
	inv := b.observe()
	here, last := map[string]bool{}, map[string]time.Time{}
	verdicts, faults := map[string]gpu.Verdict{}, map[string][]driver.Fault{}
	for _, h := range inv.Hosts {
		for _, g := range h.GPUs {
			here[g.ID] = true
		}
	}
	for _, v := range inv.Verdicts {
		b.require(here[v.GPUID] && verdicts[v.GPUID] == gpu.VerdictNone && v.Why != "" && v.Do != gpu.VerdictNone && slices.Contains(gpu.Verdicts(), v.Do),
			"verdict %+v: expected one each of GPUs that are there, to cordon, drain or break, with a reason", v)
		verdicts[v.GPUID] = v.Do
	}
	for _, f := range inv.Faults {
		b.require(here[f.GPUID] && f.Code != "" && f.At.After(last[f.GPUID]),
			"fault %+v: expected a GPU that is there, a code, and a time after %v, which its last one had", f, last[f.GPUID])
		last[f.GPUID], faults[f.GPUID] = f.At, append(faults[f.GPUID], f)
	}
	return verdicts, faults
}
