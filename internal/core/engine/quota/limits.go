package quota

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Sizes named milli are in thousandths of a GPU. Quota limits apply both to what a tenant holds and to its charge,
// which is the capacity that it keeps from other tenants (Charge.BlockedOrLentMilli). For example, a tenant that has a
// quarter of a GPU without MIG holds 250, but is charged 1000 unless the pool lets tenants share a GPU.
//
// A share is such a fraction of a GPU without MIG. A part is the allocation of one member of a gang. A parked task is
// suspended, and lends its GPUs until it resumes.

const (
	// maxGPUs keeps a limit, in thousandths, far from overflow.
	maxGPUs = 1_000_000
	// maxOnEnd limits how many on-end commands (hooks that run after a task ends) one tenant runs at once. Cancelling
	// an array can trigger 10,000 of them together.
	maxOnEnd = 4
)

// Allowance is the most that fits a quota of milli. A seventh of a GPU is counted as 143, so seven make 1001, and a quota
// of 1/7 is 142. The allowance covers that rounding, but never a further seventh. Use it to compare, not to add up.
func Allowance(milli int) int {
	const seventh = 143
	sevenths := (7*milli + 6) / 1000
	return min(max(milli+milli/1000, seventh*sevenths), milli+seventh-1)
}

// allowanceOf is Allowance for a limit in GPUs.
func allowanceOf(limit float64) int { return Allowance(int(limit * 1000)) }

// Validate returns an error if a tenant's name or quotas make no sense.
func Validate(t work.Tenant) error {
	switch {
	case t.Name == "" || strings.ContainsAny(t.Name, " \t\n/\x00"):
		return work.Invalidf("invalid tenant name %q: expected one word without spaces or slashes", t.Name)
	case t.LimitGPUs < 0 || t.GuaranteeGPUs < 0 || t.MaxWaiting < 0 ||
		t.MaxRunning < 0 || t.Weight < 0 || t.LimitCPUMilli < 0 || t.LimitMemMiB < 0:
		return work.Invalidf("tenant %s: limits, guaranteed quota and weight must not be negative", t.Name)
	case t.LimitGPUs > 0 && t.GuaranteeGPUs > t.LimitGPUs:
		return work.Invalidf("tenant %s: a guaranteed quota of %g GPUs exceeds its quota limit of %g",
			t.Name, t.GuaranteeGPUs, t.LimitGPUs)
	}
	for _, model := range slices.Sorted(maps.Keys(t.LimitModels)) {
		if limit := t.LimitModels[model]; model == "" || !(limit >= 0 && limit <= maxGPUs) { // This form also rejects NaN.
			return work.Invalidf("tenant %s: expected a GPU model with a limit from 0 to %d, such as H100=2, got %q=%g",
				t.Name, maxGPUs, model, limit)
		}
	}
	return nil
}

// HasLimits reports whether a tenant has any limit on its running tasks.
func (q *Ledger) HasLimits(tenant string) bool {
	limits := q.tenants[tenant]
	return limits != nil &&
		(limits.LimitGPUs > 0 || limits.MaxRunning > 0 || limits.LimitCPUMilli > 0 || limits.LimitMemMiB > 0 || len(limits.LimitModels) > 0)
}

// WhyOverLimit returns the limit that a tenant would exceed by adding need. The code is empty if there is none.
func (q *Ledger) WhyOverLimit(tenant string, need Usage) work.Reason {
	limits := q.tenants[tenant]
	if limits == nil {
		return work.Reason{}
	}
	switch use := q.Usage(tenant); {
	case need.Milli > 0 && limits.LimitGPUs > 0 && use.Milli+need.Milli > allowanceOf(limits.LimitGPUs):
		return work.WaitLimit.Reasonf("tenant %s uses %g GPUs of its quota limit of %g; this task needs %g more",
			tenant, heldGPUs(use.Milli), shown(limits.LimitGPUs), gpus(need.Milli))
	case exceeds(use.CPUMilli, need.CPUMilli, limits.LimitCPUMilli):
		return work.WaitLimit.Reasonf("tenant %s uses %g CPUs of its quota limit of %g; this task needs %g more",
			tenant, cores(use.CPUMilli), cores(limits.LimitCPUMilli), cores(need.CPUMilli))
	case exceeds(use.MemMiB, need.MemMiB, limits.LimitMemMiB):
		return work.WaitLimit.Reasonf("tenant %s uses %s of memory of its quota limit of %s; this task needs %s more",
			tenant, work.FormatMiB(use.MemMiB), work.FormatMiB(limits.LimitMemMiB), work.FormatMiB(need.MemMiB))
	case exceeds(use.Running, need.Running, limits.MaxRunning):
		return work.WaitLimit.Reasonf("tenant %s has %d running tasks, and its limit is %d", tenant, use.Running, limits.MaxRunning)
	case exceeds(use.OnEnd, need.OnEnd, maxOnEnd):
		return work.WaitLimit.Reasonf("tenant %s has %d on-end commands running, and at most %d run at once",
			tenant, use.OnEnd, maxOnEnd)
	}
	return work.Reason{}
}

// exceeds reports whether adding need goes over limit. A limit of 0 means unlimited, and a need of 0 always fits.
func exceeds[N int | int64](used, need, limit N) bool {
	return need > 0 && limit > 0 && used+need > limit
}

// WhyOverModelLimit returns the limit that a tenant would exceed by adding milli of the GPU model with this key,
// if any.
func (q *Ledger) WhyOverModelLimit(tenant, key string, milli int) work.Reason {
	limits := q.tenants[tenant]
	if limits == nil || len(limits.LimitModels) == 0 {
		return work.Reason{}
	}
	for _, name := range slices.Sorted(maps.Keys(limits.LimitModels)) {
		held, limit := q.HeldOfModel(tenant, name), limits.LimitModels[name]
		if work.IsKind(name, key) && held+milli > allowanceOf(limit) {
			return work.WaitLimit.Reasonf("tenant %s uses %g %s of its quota limit of %g; this task needs %g more",
				tenant, heldGPUs(held), gpusOfModel(name), shown(limit), gpus(milli))
		}
	}
	return work.Reason{}
}

// ExhaustedModels returns the GPU models for which adding milli would exceed a limit of the tenant. It returns nil if
// the tenant has no limits by model.
func (q *Ledger) ExhaustedModels(tenant string, milli int) placement.ModelSet {
	if x := q.tenants[tenant]; x == nil || len(x.LimitModels) == 0 {
		return nil
	}
	out := placement.ModelSet{}
	for n, m := range q.cluster.Models() {
		if q.WhyOverModelLimit(tenant, m.Model.Key, milli).Code != "" {
			out[n] = true
		}
	}
	return out
}

// WhyPartsOverLimit checks a concrete placement against the tenant's limits. It can cost more than its request implies:
// a fraction is rounded up to a MIG profile, a share makes its whole GPU unavailable to other tenants, and the slices
// of a gang may be on several models.
func (q *Ledger) WhyPartsOverLimit(tenant string, parts []work.Part) work.Reason {
	if !q.HasLimits(tenant) {
		return work.Reason{}
	}
	reason := q.WhyOverLimit(tenant, Usage{Milli: work.TotalMilli(parts)})

	// Charge the gang's members to the tenant one by one, so that each check includes the earlier members. The deferred
	// calls undo those charges on return.
	before := q.Charged(tenant).BlockedOrLentMilli
	for i, p := range parts {
		if reason.Code == "" && len(p.Slices) > 0 { // A member's GPUs are of one model.
			reason = q.WhyOverModelLimit(tenant, q.cluster.GPUs[p.Slices[0].GPU].Model, p.Milli())
		}
		defer q.ChargeWithUndo(tenant, parts[i:i+1], 1 /* sign */)() //nolint:gocritic // It counts until all parts are checked.
	}

	// The checks above cover what the tenant holds. Check its charge too, if the parts have raised the charge and it now
	// exceeds what the tenant holds. The parts are already counted, so nothing is added.
	if after := q.Charged(tenant).BlockedOrLentMilli; reason.Code == "" && after > max(before, q.Usage(tenant).Milli) {
		reason = q.Overcharge(tenant, 0 /* milli */).Reason
	}
	return reason
}

// WhyStrandsGPUs blocks a GPU task if its tenant would then hold the CPU or memory that goes with more GPUs than its
// quota limit, leaving those GPUs unusable. An explicit limit on CPUs or memory replaces this rule.
//
// For example, on hosts with 16 CPUs per GPU, a tenant with a limit of 2 GPUs may hold up to 32 CPUs.
func (q *Ledger) WhyStrandsGPUs(tenant string, current, need Charge) work.Reason {
	limits := q.tenants[tenant]
	check := func(resource string, used, need int, explicitLimit int64) work.Reason {
		if explicitLimit > 0 || !exceeds(used, need, roundUp(int(limits.LimitGPUs*1000))) {
			return work.Reason{}
		}
		return work.WaitLimit.Reasonf("tenant %s has a quota limit of %g GPUs, and with this task it would hold the %s of %g GPUs",
			tenant, limits.LimitGPUs, resource, gpus(used+need))
	}

	if need.BlockedMilli == 0 { // The task needs no GPU.
		return work.Reason{}
	}
	return cmp.Or(check("CPUs", current.CPUAsGPUMilli, need.CPUAsGPUMilli, limits.LimitCPUMilli),
		check("host memory", current.MemoryAsGPUMilli, need.MemoryAsGPUMilli, limits.LimitMemMiB))
}

// CanHold reports whether a tenant is sure to be within its limits if it holds this in all. Limits by GPU model depend on
// where its tasks are placed, so they leave that open.
func (q *Ledger) CanHold(tenant, pool string, total Usage) bool {
	limits := q.tenants[tenant]
	if len(limits.LimitModels) > 0 || exceeds(0, total.Running, limits.MaxRunning) {
		return false
	}
	return q.CheckSize(tenant, pool, total, 0, nil) == nil
}

// CheckSize rejects a task that would exceed a limit even if its tenant held nothing else. models are the keys of the
// GPU models that could serve it. sharedGPUs is how many GPUs its shares make unavailable to other tenants
// (placement.Cluster.MinSharedGPUs).
func (q *Ledger) CheckSize(tenant, pool string, need Usage, sharedGPUs int, models []string) error {
	tenantLimits := q.tenants[tenant]
	refuse := func(limit, needs string) error {
		return work.OverLimitf("tenant %s has a quota limit of %s, and this task needs %s: request fewer, or ask an admin to raise the limit",
			tenant, limit, needs)
	}
	switch {
	case tenantLimits.LimitGPUs > 0 && need.Milli > allowanceOf(tenantLimits.LimitGPUs):
		return refuse(fmt.Sprintf("%g GPUs", shown(tenantLimits.LimitGPUs)), fmt.Sprint(gpus(need.Milli)))
	case exceeds(0, 1000*sharedGPUs, roundUp(int(tenantLimits.LimitGPUs*1000))):
		return refuse(fmt.Sprintf("%g GPUs", tenantLimits.LimitGPUs),
			fmt.Sprint(sharedGPUs, ", because a GPU that is shared without MIG counts whole"))
	case exceeds(0, need.CPUMilli, tenantLimits.LimitCPUMilli):
		return refuse(fmt.Sprintf("%g CPUs", cores(tenantLimits.LimitCPUMilli)), fmt.Sprint(cores(need.CPUMilli)))
	case exceeds(0, need.MemMiB, tenantLimits.LimitMemMiB):
		return refuse(work.FormatMiB(tenantLimits.LimitMemMiB)+" of memory", work.FormatMiB(need.MemMiB))
	}
	if reason := q.WhyStrandsGPUs(tenant, Charge{}, q.Demand(pool, need)); reason.Code != "" {
		return work.OverLimitf("%s: request less, or ask an admin to raise the limit or to set one for CPUs and memory", reason.Msg)
	}

	// One model within its limit is enough. Otherwise the error names the limits that are too low.
	var limits []string
	for _, key := range models {
		// For shares, a limit is rounded up to whole GPUs.
		name := q.findModelLimit(tenant, key, func(limit int) bool { return need.Milli > Allowance(limit) || 1000*sharedGPUs > roundUp(limit) })
		if name == "" {
			return nil
		}
		limits = append(limits, fmt.Sprintf("%g %s", tenantLimits.LimitModels[name], gpusOfModel(name)))
	}
	if len(limits) > 0 {
		return refuse(strings.Join(slices.Compact(limits), " and "), fmt.Sprint(gpus(max(need.Milli, 1000*sharedGPUs))))
	}
	return nil
}

// MayEverUse reports whether a tenant's limits allow it milli of the GPU model with this key when it holds nothing
// else.
func (q *Ledger) MayEverUse(tenant, key string, milli int) bool {
	return q.findModelLimit(tenant, key, func(limit int) bool { return milli > Allowance(limit) }) == ""
}

// IsModelUsedUp reports whether a tenant that holds milli of the GPU model with this key has reached a limit on it.
func (q *Ledger) IsModelUsedUp(tenant, key string, milli int) bool {
	return q.findModelLimit(tenant, key, func(limit int) bool { return milli >= limit }) != ""
}

// findModelLimit names a limit on the model that is too low, if there is one.
func (q *Ledger) findModelLimit(tenant, key string, isTooLow func(milli int) bool) string {
	limits := q.tenants[tenant].LimitModels
	for _, name := range slices.Sorted(maps.Keys(limits)) {
		if work.IsKind(name, key) && isTooLow(int(limits[name]*1000)) {
			return name
		}
	}
	return ""
}

// CheckQueued rejects n more tasks if the tenant may not have that many queued. retry is whether waiting can help.
func (q *Ledger) CheckQueued(tenant string, n int) (retry bool, err *work.Error) {
	x, queued := q.tenants[tenant], q.Usage(tenant).Waiting
	if x.MaxWaiting == 0 || queued+n <= x.MaxWaiting {
		return false, nil
	}
	return n <= x.MaxWaiting, work.OverLimitf("tenant %s has %d queued tasks and a limit of %d, "+
		"and this submission adds %d: wait until some start, submit fewer, or ask an admin to raise the limit",
		tenant, queued, x.MaxWaiting, n)
}

// CheckBooked rejects bookings (advance reservations) of n GPUs at one time if that exceeds the tenant's quota limit.
func (q *Ledger) CheckBooked(tenant string, n int) error {
	if x := q.tenants[tenant]; x.LimitGPUs > 0 && float64(n) > x.LimitGPUs {
		return work.OverLimitf("tenant %s has a quota limit of %g GPUs, and would have %d booked at that time",
			tenant, x.LimitGPUs, n)
	}
	return nil
}

// CheckBookedModel is CheckBooked for the limits by model. It rejects n GPUs of the model with this key, beside those that
// the tenant has booked for that time.
func (q *Ledger) CheckBookedModel(tenant, key string, n int, booked []int) error {
	limits := q.tenants[tenant].LimitModels
	for _, name := range slices.Sorted(maps.Keys(limits)) {
		total := n
		for _, g := range booked {
			if work.IsKind(name, q.cluster.GPUs[g].Model) {
				total++
			}
		}
		if work.IsKind(name, key) && float64(total) > limits[name] {
			return work.OverLimitf("tenant %s has a quota limit of %g %s, and would have %d booked at that time",
				tenant, limits[name], gpusOfModel(name), total)
		}
	}
	return nil
}

func gpusOfModel(name string) string { return strings.TrimPrefix(name+" GPUs", work.AnyModel+" ") }

func gpus(milli int) float64 { return float64(milli) / 1000 }

// heldGPUs shows seven sevenths as 1.
func heldGPUs(milli int) float64 {
	if milli%Allowance(1000) == 0 {
		return float64(milli / Allowance(1000))
	}
	return gpus(milli)
}

// shown rounds a limit such as 1/7 for a message.
func shown(limit float64) float64 { return math.Round(limit*1000) / 1000 }

func cores(milli int64) float64 { return float64(milli) / 1000 }

// LimitMilli is an existing tenant's quota limit in thousandths of a GPU, or 0 if it has none.
func (q *Ledger) LimitMilli(tenant string) int { return int(q.tenants[tenant].LimitGPUs * 1000) }
