package inventory

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A GPU's health has three independent sources: an operator, its driver, and the engine's own quarantine. A verdict is
// a source's request to take the GPU out of service. The most severe wins, and no source can lift another's, except
// that an operator may overrule a precaution (ADR 13).
// GPUHealthChanged is both the journaled change and the stored health record of a GPU.

// VerdictRecord is the verdict of an operator or a driver on a GPU.
type VerdictRecord struct {
	Action gpu.Verdict `json:"do"`
	Reason string      `json:"why,omitempty"`
	By     string      `json:"by"`             // the operator, or the driver
	Remedy string      `json:"mend,omitempty"` // the command that fixes the GPU once it is empty
	At     work.Time   `json:"at"`

	ForeignMiB int64  `json:"foreign_mib,omitempty"` // see driver.Verdict
	HostFaults string `json:"host_faults,omitempty"` // likewise, but set only for a precaution
	Excluded   bool   `json:"excluded,omitempty"`    // see driver.Verdict
}

// IsPrecaution reports whether v, which may be nil, is a cordon that only the faults of other GPUs caused.
func (v *VerdictRecord) IsPrecaution() bool { return v != nil && v.HostFaults != "" }

// Overrules reports whether a host has faults, and an operator has accepted each of them for this GPU.
func (x GPUHealthChanged) Overrules(hostFaults string) bool {
	if x.Overruled == nil || hostFaults == "" {
		return false
	}
	accepted := strings.Fields(x.Overruled.HostFaults)
	return !slices.ContainsFunc(strings.Fields(hostFaults), func(fault string) bool { return !slices.Contains(accepted, fault) })
}

// ByCluster takes the place of the driver's name in a verdict that only passes on the state of a Kubernetes cluster.
const ByCluster = "the cluster"

// Verdict is the more severe of the operator's and the driver's verdicts, or nil.
func (x GPUHealthChanged) Verdict() *VerdictRecord {
	severity := func(s *VerdictRecord) int {
		if s == nil {
			return 0
		}
		return slices.Index(gpu.Verdicts(), s.Action)
	}
	if severity(x.OperatorVerdict) > severity(x.DriverVerdict) {
		return x.OperatorVerdict
	}
	return x.DriverVerdict
}

// health derives the health of a GPU and its reason. empty says that the GPU has no slices.
func (x GPUHealthChanged) health(empty bool) (gpu.Health, string) {
	if v := x.Verdict(); v != nil {
		switch {
		case v.Action == gpu.VerdictBroken:
			return gpu.HealthBroken, v.Reason
		case v.Action == gpu.VerdictCordon:
			return gpu.HealthCordoned, v.Reason
		case empty: // The verdict is a drain, which is complete once the GPU is empty.
			return gpu.HealthDrained, v.Reason
		}
		return gpu.HealthDraining, v.Reason
	}
	if x.QuarantinedUntil > 0 {
		return gpu.HealthSuspect, x.QuarantineReason
	}
	return gpu.HealthOK, ""
}

// Health returns a GPU's latest health record, or the zero value if it has no problems.
func (inv *Inventory) Health(n int) GPUHealthChanged { return inv.health[n] }

// ForeignMiB is the memory of other programs on a GPU that is cordoned only because of them, and otherwise 0.
func (inv *Inventory) ForeignMiB(n int) int64 {
	if x := inv.health[n]; x.DriverVerdict != nil && x.OperatorVerdict == nil && x.QuarantinedUntil == 0 {
		return x.DriverVerdict.ForeignMiB
	}
	return 0
}

// Updated applies update to a copy of a GPU's health record and recomputes its health. It stores nothing: the caller
// emits the result as a state change.
func (inv *Inventory) Updated(now work.Time, n int, update func(*GPUHealthChanged)) GPUHealthChanged {
	x, g := inv.health[n], inv.cluster.GPUs[n]
	update(&x)
	x.GPU = n
	x.Health, x.Reason = x.health(g.IsUnallocated())
	if x.Health != g.Health {
		x.Since = now
	}
	return x
}

func (inv *Inventory) applyHealth(f GPUHealthChanged) {
	if f.Health == gpu.HealthSuspect {
		f.QuarantineReason = f.Reason
	}
	inv.storeHealth(f)
	inv.cluster.SetHealth(f.GPU, f.Health, f.Reason)
	if f.QuarantinedUntil > 0 {
		// A timer has no field for a GPU, so this kind carries the GPU's number in Owner.Member.
		inv.timers.Add(f.QuarantinedUntil, timer.QuarantineEnd, work.Owner{Member: f.GPU})
	}
	inv.MarkDirty(f.GPU)
}

// storeHealth keeps an entry only for a GPU that has something wrong with it.
func (inv *Inventory) storeHealth(x GPUHealthChanged) {
	if x == (GPUHealthChanged{GPU: x.GPU, Health: gpu.HealthOK, Since: x.Since}) {
		delete(inv.health, x.GPU)
	} else {
		inv.health[x.GPU] = x
	}
}

// ClearAllocFailures resets a GPU's count of failures after slices were created on it.
func (inv *Inventory) ClearAllocFailures(n int) {
	if x, ok := inv.health[n]; ok {
		x.AllocFailures = 0
		inv.storeHealth(x)
	}
}

// MarkDirty queues a GPU whose leases must be reconciled with its health before the engine's current Step ends.
func (inv *Inventory) MarkDirty(n int) { inv.dirty = append(inv.dirty, n) }

// MarkDirtyIfOutOfService calls MarkDirty for the slices' GPUs that are out of service.
func (inv *Inventory) MarkDirtyIfOutOfService(all []work.Slice) {
	for _, s := range all {
		if inv.cluster.GPUs[s.GPU].Health.OutOfService() {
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
	Health          gpu.Health
	Reason          string
	By              string         // the operator or "driver NAME"; empty if healthy or quarantined
	Remedy          string         // the command that fixes the GPU once it is empty
	Since           work.Time      // 0 if unknown
	OperatorVerdict *VerdictRecord // nil if there is no such verdict
	DriverVerdict   *VerdictRecord
	Overruled       *VerdictRecord
}

// Report describes the health of a GPU for users.
func (inv *Inventory) Report(n int) GPUHealth {
	g, x := inv.cluster.GPUs[n], inv.health[n]
	h := GPUHealth{Health: g.Health, Reason: g.HealthReason, Since: x.Since, OperatorVerdict: x.OperatorVerdict, DriverVerdict: x.DriverVerdict}
	h.Overruled = x.Overruled
	if x.DriverVerdict != nil {
		h.By = "driver " + x.DriverVerdict.By
		if x.DriverVerdict.By == ByCluster {
			h.By = ByCluster
		}
		h.Remedy = x.DriverVerdict.Remedy
	}
	if v := x.Verdict(); v != x.DriverVerdict { // The operator's verdict wins.
		h.By = v.By
	}
	return h
}

// OutOfServiceReason says who took a GPU out of service, and why.
func (inv *Inventory) OutOfServiceReason(n int) string {
	v := inv.health[n].Verdict()
	if v == nil {
		return "no reason recorded"
	}
	by := "its driver"
	if v == inv.health[n].OperatorVerdict || v.By == ByCluster {
		by = v.By
	}
	if v.Reason == "" {
		return by + " gave no reason"
	}
	return by + ": " + v.Reason
}

// UnavailableNote is a suffix for explanations that counts the quarantined and cordoned GPUs on a pool's hosts that r may use.
func (inv *Inventory) UnavailableNote(pool string, r *work.Request) string {
	quarantined, cordoned := 0, 0
	var occupied, explained []int
	for g := range inv.health { // map order is irrelevant: it only counts
		switch x := inv.cluster.GPUs[g]; {
		case inv.cluster.Hosts[x.Host].Pool != pool, !inv.cluster.AllowsHost(r, inv.cluster.Hosts[x.Host]):
		case x.Health == gpu.HealthSuspect:
			quarantined++
		case x.Health.OutOfService() && x.Health != gpu.HealthBroken:
			cordoned++
			if v := inv.health[g].OperatorVerdict; v != nil && v.Reason != "" {
				explained = append(explained, g)
			}
			if inv.ForeignMiB(g) > 0 {
				occupied = append(occupied, g)
			}
		}
	}
	note := ""
	if quarantined > 0 {
		note = "; " + strconv.Itoa(quarantined) + " GPU(s) are quarantined after failures (gpupool gpus)"
	}
	if cordoned > 0 {
		note += "; " + strconv.Itoa(cordoned) + " GPU(s) are cordoned or drained (gpupool gpus)"
	}
	if explained != nil {
		n := slices.Min(explained)
		note += fmt.Sprintf(", GPU %d for %q", n, inv.health[n].OperatorVerdict.Reason)
	}
	if occupied != nil {
		n := slices.Min(occupied)
		v := inv.health[n].DriverVerdict
		note += fmt.Sprintf("; GPU %d because %s: %s", n, v.Reason, v.Remedy)
	}
	return note
}

// Check verifies that each GPU's health is what its sources imply.
func (inv *Inventory) Check() error {
	for _, g := range inv.cluster.GPUs {
		if health, reason := inv.health[g.Number].health(g.IsUnallocated()); !g.Removed() &&
			(g.Health != health || g.HealthReason != reason) {
			return fmt.Errorf("GPU %d is %s (%s), and its verdicts make it %s (%s)", g.Number, g.Health, g.HealthReason, health, reason)
		}
	}
	return nil
}
