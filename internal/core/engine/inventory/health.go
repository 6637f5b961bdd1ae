package inventory

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A GPU's health has three independent sources: an operator, its driver, and the engine's own
// quarantine. None can lift another's verdict, and the most severe wins (docs/adr/013-health.md).

// VerdictRecord is the verdict of an operator or a driver on a GPU.
type VerdictRecord struct {
	Do     gpu.Verdict `json:"do"`
	Why    string      `json:"why,omitempty"`
	By     string      `json:"by"`             // the operator, or the driver
	Remedy string      `json:"mend,omitempty"` // the command that fixes the GPU once it is empty
	At     work.Time   `json:"at"`
}

// Verdict is the more severe of the operator's and the driver's verdicts, or nil.
func (x GPUChanged) Verdict() *VerdictRecord {
	severity := func(s *VerdictRecord) int {
		if s == nil {
			return 0
		}
		return slices.Index(gpu.Verdicts(), s.Do)
	}
	if severity(x.Operator) > severity(x.Driver) {
		return x.Operator
	}
	return x.Driver
}

// health derives the health of a GPU and its reason. empty says that the GPU has no slices.
func (x GPUChanged) health(empty bool) (gpu.Health, string) {
	if v := x.Verdict(); v != nil {
		switch {
		case v.Do == gpu.VerdictBroken:
			return gpu.HealthBroken, v.Why
		case v.Do == gpu.VerdictCordon:
			return gpu.HealthCordoned, v.Why
		case empty:
			return gpu.HealthDrained, v.Why
		}
		return gpu.HealthDraining, v.Why
	}
	if x.Until > 0 {
		return gpu.HealthSuspect, x.QuarantineReason
	}
	return gpu.HealthOK, ""
}

// Health returns what is wrong with a GPU, which is the zero value if nothing is.
func (inv *Inventory) Health(n int) GPUChanged { return inv.health[n] }

// Updated returns the fact that states a GPU's health after update has changed its sources.
func (inv *Inventory) Updated(now work.Time, n int, update func(*GPUChanged)) GPUChanged {
	x, g := inv.health[n], inv.cluster.GPUs[n]
	update(&x)
	x.GPU = n
	x.Health, x.Why = x.health(len(g.Held) == 0)
	if x.Health != g.Health {
		x.Since = now
	}
	return x
}

func (inv *Inventory) applyHealth(f GPUChanged) {
	if f.Health == gpu.HealthSuspect {
		f.QuarantineReason = f.Why
	}
	inv.storeHealth(f)
	inv.cluster.SetHealth(f.GPU, f.Health, f.Why)
	if f.Until > 0 {
		inv.timers.Add(f.Until, timer.GPU, work.Owner{Member: f.GPU})
	}
	inv.MarkDirty(f.GPU)
}

// storeHealth keeps an entry only for a GPU that has something wrong with it.
func (inv *Inventory) storeHealth(x GPUChanged) {
	if x == (GPUChanged{GPU: x.GPU, Health: gpu.HealthOK, Since: x.Since}) {
		delete(inv.health, x.GPU)
	} else {
		inv.health[x.GPU] = x
	}
}

// ClearStrikes resets a GPU's count of failures after slices were created on it.
func (inv *Inventory) ClearStrikes(n int) {
	if x, is := inv.health[n]; is {
		x.Strikes = 0
		inv.storeHealth(x)
	}
}

// MarkDirty queues a GPU whose leases must be reconciled with its health in this Step.
func (inv *Inventory) MarkDirty(n int) { inv.dirty = append(inv.dirty, n) }

// MarkDirtyIfOut calls MarkDirty for the slices' GPUs that are out of service.
func (inv *Inventory) MarkDirtyIfOut(all []work.Slice) {
	for _, s := range all {
		if inv.cluster.GPUs[s.GPU].Health.Out() {
			inv.MarkDirty(s.GPU)
		}
	}
}

// TakeDirty returns the queued GPUs in order and empties the queue.
func (inv *Inventory) TakeDirty() []int {
	dirty := inv.dirty
	inv.dirty = nil
	slices.Sort(dirty)
	return slices.Compact(dirty)
}

// GPUHealth is the health of a GPU and its source.
type GPUHealth struct {
	Health   gpu.Health
	Why      string
	By       string         // the operator or "driver NAME"; empty if healthy or quarantined
	Remedy   string         // the command that fixes the GPU once it is empty
	Since    work.Time      // 0 if unknown
	Operator *VerdictRecord // nil if there is no such verdict
	Driver   *VerdictRecord
}

// Report describes the health of a GPU for users.
func (inv *Inventory) Report(n int) GPUHealth {
	g, x := inv.cluster.GPUs[n], inv.health[n]
	h := GPUHealth{Health: g.Health, Why: g.Why, Since: x.Since, Operator: x.Operator, Driver: x.Driver}
	if x.Driver != nil {
		h.By = "driver " + x.Driver.By
		h.Remedy = x.Driver.Remedy
	}
	if v := x.Verdict(); v != x.Driver {
		h.By = v.By
	}
	return h
}

// WhyOut says who took a GPU out of service, and why.
func (inv *Inventory) WhyOut(n int) string {
	v := inv.health[n].Verdict()
	if v == nil {
		return "no reason recorded"
	}
	by := "its driver"
	if v == inv.health[n].Operator {
		by = v.By
	}
	if v.Why == "" {
		return by + " gave no reason"
	}
	return by + ": " + v.Why
}

// UnavailableNote is a suffix for explanations that counts a pool's quarantined and cordoned GPUs.
func (inv *Inventory) UnavailableNote(pool string) string {
	n, out := 0, 0
	for g := range inv.health { // order: it only counts
		switch x := inv.cluster.GPUs[g]; {
		case inv.cluster.Hosts[x.Host].Pool != pool:
		case x.Health == gpu.HealthSuspect:
			n++
		case x.Health.Out() && x.Health != gpu.HealthBroken:
			out++
		}
	}
	note := ""
	if n > 0 {
		note = "; " + strconv.Itoa(n) + " GPU(s) are quarantined after failures (gpupool gpus)"
	}
	if out > 0 {
		note += "; " + strconv.Itoa(out) + " GPU(s) are cordoned or drained (gpupool gpus)"
	}
	return note
}

// Check verifies that each GPU's health is what its sources imply.
func (inv *Inventory) Check() error {
	for _, g := range inv.cluster.GPUs {
		if health, why := inv.health[g.Number].health(len(g.Held) == 0); !g.Gone() && (g.Health != health || g.Why != why) {
			return fmt.Errorf("GPU %d is %s (%s), and its verdicts make it %s (%s)", g.Number, g.Health, g.Why, health, why)
		}
	}
	return nil
}
