package quota

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Sizes named milli are in thousandths of a GPU. Quota limits apply both to what a tenant holds and to its charge,
// which is the capacity that it keeps from other tenants (Charge.BlockedOrLentMilli). For example, a tenant that has a
// quarter of a GPU without MIG holds 250, but is charged 1000 unless the pool lets tenants share a GPU.
//
// A share is such a fraction of a GPU without MIG. A part is the allocation of one member of a gang. A parked task is
// suspended, and lends its GPUs until it resumes.

const (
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

// HasLimits reports whether a tenant or its team has any limit on running tasks.
func (q *Ledger) HasLimits(tenant string) bool {
	return q.HasOwnLimits(tenant) || q.LimitedTeamOf(tenant) != ""
}

// LimitsRunningTasks reports whether a tenant or its team has a limit on the number of running tasks.
func (q *Ledger) LimitsRunningTasks(tenant string) bool {
	for entry := range q.Levels(tenant) {
		if limits := q.tenants[entry]; limits != nil && limits.MaxRunning > 0 {
			return true
		}
	}
	return false
}

// HasOwnLimits is HasLimits for one entry.
func (q *Ledger) HasOwnLimits(entry string) bool {
	limits := q.tenants[entry]
	return limits != nil &&
		(limits.LimitGPUs > 0 || limits.MaxRunning > 0 || limits.LimitCPUMilli > 0 || limits.LimitMemMiB > 0 || len(limits.LimitModels) > 0)
}

// HasAmpleRoom reports whether an entry is so far from all its limits that need fits wherever it is placed. need.Milli must
// count whole GPUs. It answers for most tasks, at a fraction of the cost of the exact checks.
func (q *Ledger) HasAmpleRoom(entry, pool string, need Usage) bool {
	limits, u := q.tenants[entry], q.usage[entry]
	if limits == nil || u == nil || len(u.pools) > 1 || len(u.pools) == 1 && u.pools[pool] == nil {
		return false
	}
	gpus := cmp.Or(limits.LimitGPUs, maxGPUs)
	for _, limit := range limits.LimitModels { // map order is irrelevant: a minimum
		gpus = min(gpus, limit)
	}
	total, milli := u.Plus(need), u.Milli
	if h := u.pools[pool]; h != nil {
		milli = max(milli, 1000*len(h.gpus))
	}
	if milli+need.Milli > int(gpus*1000) || exceeds(0, total.Running, limits.MaxRunning) ||
		exceeds(0, total.CPUMilli, limits.LimitCPUMilli) || exceeds(0, total.MemMiB, limits.LimitMemMiB) {
		return false
	}
	cpu, memory := q.cluster.GPUEquivalent(pool, total.CPUMilli, total.MemMiB)
	return max(cpu, memory)+2 <= int(gpus*1000) // The exact check rounds two terms.
}

// WhyOverLimit returns the limit that an entry would exceed by adding need. The code is empty if there is none.
func (q *Ledger) WhyOverLimit(entry string, need Usage) work.Reason {
	limits := q.tenants[entry]
	if limits == nil {
		return work.Reason{}
	}
	switch use := q.Usage(entry); {
	case need.Milli > 0 && limits.LimitGPUs > 0 && use.Milli+need.Milli > allowanceOf(limits.LimitGPUs):
		return work.WaitLimit.Reasonf("%s uses %g GPUs of its quota limit of %g; this task needs %g more",
			holder(entry), heldGPUs(use.Milli), shown(limits.LimitGPUs), gpus(need.Milli))
	case exceeds(use.CPUMilli, need.CPUMilli, limits.LimitCPUMilli):
		return work.WaitLimit.Reasonf("%s uses %g CPUs of its quota limit of %g; this task needs %g more",
			holder(entry), cores(use.CPUMilli), cores(limits.LimitCPUMilli), cores(need.CPUMilli))
	case exceeds(use.MemMiB, need.MemMiB, limits.LimitMemMiB):
		return work.WaitLimit.Reasonf("%s uses %s of memory of its quota limit of %s; this task needs %s more",
			holder(entry), work.FormatMiB(use.MemMiB), work.FormatMiB(limits.LimitMemMiB), work.FormatMiB(need.MemMiB))
	case exceeds(use.Running, need.Running, limits.MaxRunning):
		return work.WaitLimit.Reasonf("%s has %d running tasks, and its limit is %d", holder(entry), use.Running, limits.MaxRunning)
	case exceeds(use.OnEnd, need.OnEnd, maxOnEnd) && !work.IsTeam(entry):
		return work.WaitLimit.Reasonf("tenant %s has %d on-end commands running, and at most %d run at once",
			entry, use.OnEnd, maxOnEnd)
	}
	return work.Reason{}
}

// exceeds reports whether adding need goes over limit. A limit of 0 means unlimited, and a need of 0 always fits.
func exceeds[N int | int64](used, need, limit N) bool {
	return need > 0 && limit > 0 && used+need > limit
}

// WhyOverModelLimit returns the limit that an entry would exceed by adding milli of the GPU model with this key,
// if any.
func (q *Ledger) WhyOverModelLimit(entry, key string, milli int) work.Reason {
	if !q.HasModelLimits(entry) {
		return work.Reason{}
	}
	limits := q.tenants[entry]
	for _, name := range slices.Sorted(maps.Keys(limits.LimitModels)) {
		held, limit := q.HeldOfModel(entry, name), limits.LimitModels[name]
		if work.IsKind(name, key) && held+milli > allowanceOf(limit) {
			return work.WaitLimit.Reasonf("%s uses %g %s of its quota limit of %g; this task needs %g more",
				holder(entry), heldGPUs(held), gpusOfModel(name), shown(limit), gpus(milli))
		}
	}
	return work.Reason{}
}

// HasModelLimits reports whether an entry has limits by GPU model.
func (q *Ledger) HasModelLimits(entry string) bool {
	limits := q.tenants[entry]
	return limits != nil && len(limits.LimitModels) > 0
}

// GPULimit is one limit of an entry on GPUs, in thousandths.
type GPULimit struct {
	Kind       string // "" for the limit on all GPUs
	Most, Held int
}

// GPULimits yields an entry's limit on all GPUs if key is "", or else its limits on the GPU model with that key.
func (q *Ledger) GPULimits(entry, key string) iter.Seq[GPULimit] {
	return func(yield func(GPULimit) bool) {
		limits := q.tenants[entry]
		if key == "" {
			if limits.LimitGPUs > 0 {
				yield(GPULimit{"", allowanceOf(limits.LimitGPUs), q.Usage(entry).Milli})
			}
			return
		}
		for kind, limit := range limits.LimitModels { // map order is irrelevant: callers are promised none
			if work.IsKind(kind, key) && !yield(GPULimit{kind, allowanceOf(limit), q.HeldOfModel(entry, kind)}) {
				return
			}
		}
	}
}

// WhyPartsOverLimit checks a concrete placement against an entry's limits. It can cost more than its request implies:
// a fraction is rounded up to a MIG profile, a share makes its whole GPU unavailable to other tenants, and the slices
// of a gang may be on several models.
func (q *Ledger) WhyPartsOverLimit(entry string, parts []work.Part) work.Reason {
	if !q.HasOwnLimits(entry) {
		return work.Reason{}
	}
	reason := q.WhyOverLimit(entry, Usage{Milli: work.TotalMilli(parts)})

	// Charge the gang's members to the entry one by one, so that each check includes the earlier members. The deferred
	// calls undo those charges on return.
	before := q.Charged(entry).BlockedOrLentMilli
	for i, p := range parts {
		if reason.Code == "" && len(p.Slices) > 0 { // A member's GPUs are of one model.
			reason = q.WhyOverModelLimit(entry, q.cluster.GPUs[p.Slices[0].GPU].Model, p.Milli())
		}
		defer q.ChargeWithUndo(entry, parts[i:i+1], 1 /* sign */)() //nolint:gocritic // It counts until all parts are checked.
	}

	// The checks above cover what the entry holds. Check its charge too, if the parts have raised the charge and it now
	// exceeds what the entry holds. The parts are already counted, so nothing is added.
	if after := q.Charged(entry).BlockedOrLentMilli; reason.Code == "" && after > max(before, q.Usage(entry).Milli) {
		reason = q.Overcharge(entry, 0 /* milli */).Reason
	}
	return reason
}

// WhyStrandsGPUs blocks a GPU task if its tenant or team would then hold the CPU or memory that goes with more GPUs than its
// quota limit, leaving those GPUs unusable. An explicit limit on CPUs or memory replaces this rule.
//
// For example, on hosts with 16 CPUs per GPU, a tenant with a limit of 2 GPUs may hold up to 32 CPUs.
func (q *Ledger) WhyStrandsGPUs(entry string, current, need Charge) work.Reason {
	limits := q.tenants[entry]
	check := func(resource string, used, need int, explicitLimit int64) work.Reason {
		if explicitLimit > 0 || !exceeds(used, need, roundUp(int(limits.LimitGPUs*1000))) {
			return work.Reason{}
		}
		return work.WaitLimit.Reasonf("%s has a quota limit of %g GPUs, and with this task it would hold the %s of %g GPUs",
			holder(entry), limits.LimitGPUs, resource, gpus(used+need))
	}

	if need.BlockedMilli == 0 { // The task needs no GPU.
		return work.Reason{}
	}
	return cmp.Or(check("CPUs", current.CPUAsGPUMilli, need.CPUAsGPUMilli, limits.LimitCPUMilli),
		check("host memory", current.MemoryAsGPUMilli, need.MemoryAsGPUMilli, limits.LimitMemMiB))
}

// CanHold reports whether a tenant is sure to be within its limits if it holds this in all, and its team mates nothing. Limits
// by GPU model depend on where its tasks are placed, so they leave that open.
func (q *Ledger) CanHold(tenant, pool string, total Usage) bool {
	for entry := range q.Levels(tenant) {
		if limits := q.tenants[entry]; len(limits.LimitModels) > 0 || exceeds(0, total.Running, limits.MaxRunning) {
			return false
		}
	}
	return q.CheckSize(tenant, pool, total, 0, nil) == nil
}

// CheckSize rejects a task that would exceed a limit even if its party held nothing else. models are the keys of the
// GPU models that could serve it. sharedGPUs is how many GPUs its shares make unavailable to other tenants
// (placement.Cluster.MinSharedGPUs).
func (q *Ledger) CheckSize(tenant, pool string, need Usage, sharedGPUs int, models []string) error {
	for entry := range q.Levels(tenant) {
		if err := q.checkSize(entry, pool, need, sharedGPUs, models); err != nil {
			return err
		}
		// One model must be within the limits of both.
		models = slices.DeleteFunc(slices.Clone(models), func(key string) bool { return q.modelLimitBelow(entry, key, need.Milli, sharedGPUs) != "" })
	}
	return nil
}

func (q *Ledger) checkSize(entry, pool string, need Usage, sharedGPUs int, models []string) error {
	tenantLimits := q.tenants[entry]
	refuse := func(limit, needs string) error {
		return work.OverLimitf("%s has a quota limit of %s, and this task needs %s: request fewer, or ask an admin to raise the limit",
			holder(entry), limit, needs)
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
	if reason := q.WhyStrandsGPUs(entry, Charge{}, q.Demand(pool, need)); reason.Code != "" {
		return work.OverLimitf("%s: request less, or ask an admin to raise the limit or to set one for CPUs and memory", reason.Msg)
	}

	// One model within its limit is enough. Otherwise the error names the limits that are too low.
	var limits []string
	for _, key := range models {
		name := q.modelLimitBelow(entry, key, need.Milli, sharedGPUs)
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

// MayEverUse reports whether a tenant may have milli of the GPU model with this key when its party holds nothing else.
func (q *Ledger) MayEverUse(tenant, key string, milli int) bool {
	for entry := range q.Levels(tenant) {
		if q.modelLimitBelow(entry, key, milli, 0 /* sharedGPUs */) != "" {
			return false
		}
	}
	return true
}

// modelLimitBelow names a limit on the model that a task exceeds by itself. For shares, a limit is rounded up to whole GPUs.
func (q *Ledger) modelLimitBelow(entry, key string, milli, sharedGPUs int) string {
	return q.findModelLimit(entry, key, func(limit int) bool { return milli > Allowance(limit) || 1000*sharedGPUs > roundUp(limit) })
}

// IsModelUsedUp reports whether an entry that holds milli of the GPU model with this key has reached a limit on it.
func (q *Ledger) IsModelUsedUp(entry, key string, milli int) bool {
	return q.findModelLimit(entry, key, func(limit int) bool { return milli >= limit }) != ""
}

// findModelLimit names a limit on the model that is too low, if there is one.
func (q *Ledger) findModelLimit(entry, key string, isTooLow func(milli int) bool) string {
	limits := q.tenants[entry].LimitModels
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

// CheckBooked rejects bookings (advance reservations) of n GPUs at one time if that exceeds an entry's quota limit.
func (q *Ledger) CheckBooked(entry string, n int) error {
	if x := q.tenants[entry]; x.LimitGPUs > 0 && float64(n) > x.LimitGPUs {
		return work.OverLimitf("%s has a quota limit of %g GPUs, and would have %d booked at that time",
			holder(entry), x.LimitGPUs, n)
	}
	return nil
}

// CheckBookedModel is CheckBooked for the limits by model. It rejects n GPUs of the model with this key, beside those that
// the entry has booked for that time.
func (q *Ledger) CheckBookedModel(entry, key string, n int, booked []int) error {
	limits := q.tenants[entry].LimitModels
	for _, name := range slices.Sorted(maps.Keys(limits)) {
		total := n
		for _, g := range booked {
			if work.IsKind(name, q.cluster.GPUs[g].Model) {
				total++
			}
		}
		if work.IsKind(name, key) && float64(total) > limits[name] {
			return work.OverLimitf("%s has a quota limit of %g %s, and would have %d booked at that time",
				holder(entry), limits[name], gpusOfModel(name), total)
		}
	}
	return nil
}

func holder(entry string) string { return work.DescribeHolder(entry) }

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

// LimitMilli is an existing entry's quota limit in thousandths of a GPU, or 0 if it has none.
func (q *Ledger) LimitMilli(entry string) int { return int(q.tenants[entry].LimitGPUs * 1000) }
