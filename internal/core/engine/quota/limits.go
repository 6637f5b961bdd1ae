package quota

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

const (
	// maxGPUs keeps a limit, in thousandths, far from overflow.
	maxGPUs = 1_000_000
	// maxOnEnd is how many on-end commands of one tenant run at once. Cancelling an array can make 10,000 due together.
	maxOnEnd = 4
)

// Validate returns an error if a tenant's name or quotas make no sense.
func Validate(t work.Tenant) error {
	switch {
	case t.Name == "" || strings.ContainsAny(t.Name, " \t\n/\x00"):
		return work.Errorf(work.CodeInvalid, "invalid tenant name %q: expected one word without spaces or slashes", t.Name)
	case t.LimitGPUs < 0 || t.GuaranteeGPUs < 0 || t.MaxWaiting < 0 || t.MaxRunning < 0 || t.Weight < 0 || t.LimitCPUMilli < 0 || t.LimitMemMiB < 0:
		return work.Errorf(work.CodeInvalid, "tenant %s: limits, guaranteed quota and weight must not be negative", t.Name)
	case t.LimitGPUs > 0 && t.GuaranteeGPUs > t.LimitGPUs:
		return work.Errorf(work.CodeInvalid, "tenant %s: a guaranteed quota of %g GPUs exceeds its quota limit of %g", t.Name, t.GuaranteeGPUs, t.LimitGPUs)
	}
	for _, model := range slices.Sorted(maps.Keys(t.LimitModels)) {
		if limit := t.LimitModels[model]; model == "" || !(limit >= 0 && limit <= maxGPUs) {
			return work.Errorf(work.CodeInvalid, "tenant %s: expected a GPU model with a limit from 0 to %d, such as H100=2, got %q=%g", t.Name, maxGPUs, model, limit)
		}
	}
	return nil
}

// Limited reports whether a tenant has any limit on its running tasks.
func (q *Ledger) Limited(tenant string) bool {
	x := q.tenants[tenant]
	return x != nil && (x.LimitGPUs > 0 || x.MaxRunning > 0 || x.LimitCPUMilli > 0 || x.LimitMemMiB > 0 || len(x.LimitModels) > 0)
}

// WhyOverLimit returns the limit that a tenant would exceed by adding need. The code is empty if there is none.
func (q *Ledger) WhyOverLimit(tenant string, need Usage) work.Reason {
	x := q.tenants[tenant]
	if x == nil {
		return work.Reason{}
	}
	switch use := q.Usage(tenant); {
	case x.LimitGPUs > 0 && float64(use.Milli+need.Milli) > x.LimitGPUs*1000:
		return work.Reasonf(work.WaitLimit, "tenant %s uses %g GPUs of its quota limit of %g; this task needs %g more", tenant, gpus(use.Milli), x.LimitGPUs, gpus(need.Milli))
	case exceeds(use.CPUMilli, need.CPUMilli, x.LimitCPUMilli):
		return work.Reasonf(work.WaitLimit, "tenant %s uses %g CPUs of its quota limit of %g; this task needs %g more", tenant, cores(use.CPUMilli), cores(x.LimitCPUMilli), cores(need.CPUMilli))
	case exceeds(use.MemMiB, need.MemMiB, x.LimitMemMiB):
		return work.Reasonf(work.WaitLimit, "tenant %s uses %s of memory of its quota limit of %s; this task needs %s more",
			tenant, work.FormatMiB(use.MemMiB), work.FormatMiB(x.LimitMemMiB), work.FormatMiB(need.MemMiB))
	case exceeds(use.Running, need.Running, x.MaxRunning):
		return work.Reasonf(work.WaitLimit, "tenant %s has %d running tasks, and its limit is %d", tenant, use.Running, x.MaxRunning)
	case exceeds(use.OnEnd, need.OnEnd, maxOnEnd):
		return work.Reasonf(work.WaitLimit, "tenant %s has %d on-end commands running, and at most %d run at once", tenant, use.OnEnd, maxOnEnd)
	}
	return work.Reason{}
}

func exceeds[N int | int64](used, need, limit N) bool {
	return need > 0 && limit > 0 && used+need > limit
}

// WhyOverModelLimit returns the limit that a tenant would exceed by adding milli of the GPU model with this key,
// if any.
func (q *Ledger) WhyOverModelLimit(tenant, key string, milli int) work.Reason {
	x := q.tenants[tenant]
	if x == nil || len(x.LimitModels) == 0 {
		return work.Reason{}
	}
	for _, name := range slices.Sorted(maps.Keys(x.LimitModels)) {
		if held, limit := q.HeldOfModel(tenant, name), x.LimitModels[name]; work.IsModel(name, key) && float64(held+milli) > limit*1000 {
			return work.Reasonf(work.WaitLimit, "tenant %s uses %g %s GPUs of its quota limit of %g; this task needs %g more", tenant, gpus(held), name, limit, gpus(milli))
		}
	}
	return work.Reason{}
}

// ExhaustedModels returns the GPU models of which a tenant may not use milli more, or nil if it has no limits by model.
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

// WhyPartsOverLimit checks the GPUs of a placement, which can be more than its request implies: a slice is rounded up
// to a MIG profile, a share closes its GPU, and the slices of a gang may be on several models.
func (q *Ledger) WhyPartsOverLimit(tenant string, parts []work.Part) work.Reason {
	if !q.Limited(tenant) {
		return work.Reason{}
	}
	why, before := q.WhyOverLimit(tenant, Usage{Milli: work.TotalMilli(parts)}), q.Charged(tenant).Claimed
	for i, p := range parts {
		if why.Code == "" && len(p.Slices) > 0 { // A member's GPUs are of one model.
			why = q.WhyOverModelLimit(tenant, q.cluster.GPUs[p.Slices[0].GPU].Model, p.Milli())
		}
		defer q.Suppose(tenant, parts[i:i+1], 1)() //nolint:gocritic // It counts until all parts are checked.
	}
	if after := q.Charged(tenant).Claimed; why.Code == "" && after > max(before, q.Usage(tenant).Milli) {
		_, why = q.OffLimits(tenant, 0)
	}
	return why
}

// OffLimits lists the GPUs on which adding milli would take a tenant's charge over a limit, and the reason. GPUs
// that are already charged in full remain available. It scans all GPUs for each limit.
func (q *Ledger) OffLimits(tenant string, milli int) (off []int, why work.Reason) {
	check := func(model string, limit float64) {
		var others []int
		claimed := 0
		for _, g := range q.cluster.GPUs {
			if model != "" && !work.IsModel(model, g.Model) || g.Gone() {
				continue
			}
			use := q.useOf(tenant, g.Number)
			if use.claims > 0 || use.shares > 0 && !q.cluster.Trusted(q.cluster.Hosts[g.Host].Pool) {
				claimed += 1000
			} else {
				claimed += use.milli
				others = append(others, g.Number)
			}
		}
		if most := int(limit * 1000); claimed+milli > most && (milli > 0 || claimed > roundUp(most)) {
			off = append(off, others...)
			why = work.Reasonf(work.WaitLimit, "with this task, tenant %s would keep %g GPUs or more from others, and its quota limit is %g; a GPU counts whole if it is shared without MIG, or lent by a parked task",
				tenant, gpus(claimed+milli), limit)
		}
	}
	x := q.tenants[tenant]
	for _, model := range slices.Sorted(maps.Keys(x.LimitModels)) {
		check(model, x.LimitModels[model])
	}
	if x.LimitGPUs > 0 {
		check("", x.LimitGPUs)
	}
	return off, why
}

func (q *Ledger) useOf(tenant string, gpu int) gpuUse {
	if h := q.usage[tenant].pools[q.cluster.Hosts[q.cluster.GPUs[gpu].Host].Pool]; h != nil {
		return h.gpus[gpu]
	}
	return gpuUse{}
}

// HeldOn is how much of a GPU an active tenant holds.
func (q *Ledger) HeldOn(tenant string, gpu int) int { return q.useOf(tenant, gpu).milli }

// WhyStrands rejects a GPU task with which a tenant would hold the CPU or memory of more GPUs than its limit, and
// so strand those GPUs. An explicit limit on CPUs or memory replaces this rule.
func (q *Ledger) WhyStrands(tenant string, has, need Charge) work.Reason {
	x := q.tenants[tenant]
	why := func(what string, has, need int, ownLimit int64) work.Reason {
		if ownLimit > 0 || !exceeds(has, need, roundUp(int(x.LimitGPUs*1000))) {
			return work.Reason{}
		}
		return work.Reasonf(work.WaitLimit, "tenant %s has a quota limit of %g GPUs, and with this task it would hold the %s of %g GPUs", tenant, x.LimitGPUs, what, gpus(has+need))
	}
	if need.Closed == 0 {
		return work.Reason{}
	}
	return cmp.Or(why("CPUs", has.CPU, need.CPU, x.LimitCPUMilli), why("host memory", has.Memory, need.Memory, x.LimitMemMiB))
}

// CheckSize rejects a task that would exceed a limit even if its tenant held nothing else. models are the keys of the
// GPU models that could serve it, and closes is placement.Cluster.MinClosed.
func (q *Ledger) CheckSize(tenant, pool string, need Usage, closes int, models []string) error {
	x := q.tenants[tenant]
	refuse := func(limit, needs string) error {
		return work.Errorf(work.CodeLimit, "tenant %s has a quota limit of %s, and this task needs %s: request fewer, or ask an admin to raise the limit", tenant, limit, needs)
	}
	switch {
	case x.LimitGPUs > 0 && float64(need.Milli) > x.LimitGPUs*1000:
		return refuse(fmt.Sprintf("%g GPUs", x.LimitGPUs), fmt.Sprint(gpus(need.Milli)))
	case exceeds(0, 1000*closes, roundUp(int(x.LimitGPUs*1000))):
		return refuse(fmt.Sprintf("%g GPUs", x.LimitGPUs), fmt.Sprint(closes, ", because a GPU that is shared without MIG counts whole"))
	case exceeds(0, need.CPUMilli, x.LimitCPUMilli):
		return refuse(fmt.Sprintf("%g CPUs", cores(x.LimitCPUMilli)), fmt.Sprint(cores(need.CPUMilli)))
	case exceeds(0, need.MemMiB, x.LimitMemMiB):
		return refuse(work.FormatMiB(x.LimitMemMiB)+" of memory", work.FormatMiB(need.MemMiB))
	}
	if why := q.WhyStrands(tenant, Charge{}, q.Demand(pool, need)); why.Code != "" {
		return work.Errorf(work.CodeLimit, "%s: request less, or ask an admin to raise the limit or to set one for CPUs and memory", why.Msg)
	}
	var limits []string
	for _, key := range models {
		name := q.modelLimitBelow(tenant, key, max(need.Milli, 1000*closes-999)) // Limits are rounded up for shares.
		if name == "" {
			return nil
		}
		limits = append(limits, fmt.Sprintf("%g %s GPUs", x.LimitModels[name], name))
	}
	if len(limits) > 0 {
		return refuse(strings.Join(slices.Compact(limits), " and "), fmt.Sprint(gpus(max(need.Milli, 1000*closes))))
	}
	return nil
}

// MayEverUse reports whether a tenant's limits allow it milli of the GPU model with this key when it holds nothing else.
func (q *Ledger) MayEverUse(tenant, key string, milli int) bool {
	return q.modelLimitBelow(tenant, key, milli) == ""
}

// modelLimitBelow names a limit on the model that is less than milli, if there is one.
func (q *Ledger) modelLimitBelow(tenant, key string, milli int) string {
	limits := q.tenants[tenant].LimitModels
	for _, name := range slices.Sorted(maps.Keys(limits)) {
		if work.IsModel(name, key) && float64(milli) > limits[name]*1000 {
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
	return n <= x.MaxWaiting, work.Errorf(work.CodeLimit, "tenant %s has %d queued tasks and a limit of %d, and this submission adds %d: wait until some start, submit fewer, or ask an admin to raise the limit",
		tenant, queued, x.MaxWaiting, n)
}

// CheckBooked rejects bookings of n GPUs at one time if that exceeds the tenant's quota limit.
func (q *Ledger) CheckBooked(tenant string, n int) error {
	if x := q.tenants[tenant]; x.LimitGPUs > 0 && float64(n) > x.LimitGPUs {
		return work.Errorf(work.CodeLimit, "tenant %s has a quota limit of %g GPUs, and would have %d booked at that time", tenant, x.LimitGPUs, n)
	}
	return nil
}

func gpus(milli int) float64 { return float64(milli) / 1000 }

func cores(milli int64) float64 { return float64(milli) / 1000 }
