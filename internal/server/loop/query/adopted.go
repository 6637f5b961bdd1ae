package query

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// The queries in this file implement the read methods of site.Queue and site.PodSync. The Kubernetes backend uses them
// for adopted tasks, which represent pods that gpupool did not create.

// Adopted lists the unfinished tasks of external workloads, such as Kubernetes pods.
func (r Reader) Adopted() (out []site.Adopted) {
	st := r.lock()
	defer st.Unlock()
	for _, t := range st.Tasks() {
		if t.Spec.AdoptedWorkload == "" || t.HasEnded() {
			continue
		}
		a := site.Adopted{
			Task:    t.ID,
			Name:    t.Spec.AdoptedWorkload,
			Members: t.Spec.Request.MemberCount(),
			Queued:  t.IsQueued(),
			Held:    t.OnHold,
			Idle:    t.IsIdle(),
			Epoch:   t.Epoch,
			Request: t.Spec.Request,
			Tenant:  t.Tenant(),

			SubPriority: t.Spec.SubPriority,
		}
		a.Inferred = t.Spec.InferredGang           // Its pods were grouped heuristically, and may outlive each other.
		a.HeldAfterLimit = t.OnHold && t.Spec.Hold // A time limit or an idle policy ended the workload's previous task.
		if lease := t.Lease(); lease != nil {
			a.Idle = a.Idle || lease.Reason.Code == work.Idle // It also counts as idle while being stopped for idleness.
			a.QuotaReduced = st.ExceedsReducedGuarantee(t)
			a.YieldsToModels = st.YieldsToModels(t)
			for _, p := range lease.Parts {
				a.Parts = append(a.Parts, st.sitePart(t, p))
			}
		}
		out = append(out, a)
	}
	return out
}

// sitePart converts one gang member's allocation for the backend.
func (st *State) sitePart(t *engine.Task, p *engine.Part) site.Part {
	out := site.Part{Host: st.Hosts()[p.Host].Info.Name, Request: t.Spec.Request, Ungated: p.Phase == engine.PhaseRunning}
	out.SucceededEarly = p.Phase == engine.PhaseEnded && p.Exit != nil && p.Exit.OK() && !t.Lease().Closing
	for _, s := range p.Slices {
		out.Slices = append(out.Slices, driver.Slice{GPUID: st.GPUs()[s.GPU].ID, Slice: s})
	}
	return out
}

// StopReason returns why a task is being stopped. final is set if a time limit or idle policy ends it for good.
func (r Reader) StopReason(id work.TaskID) (why work.Reason, final bool) {
	st := r.lock()
	defer st.Unlock()
	if t := st.Task(id); t != nil && t.Lease() != nil {
		why = t.Lease().Reason
		final = t.Lease().NextState.Terminal() && (why.Code == work.TimeLimitReached || why.Code == work.Idle)
	}
	return why, final
}

// PendingReasons describes the position, reason and expected start of the listed tasks that are queued.
func (r Reader) PendingReasons(ids []work.TaskID) map[work.TaskID]string {
	out := map[work.TaskID]string{}
	st := r.lock()
	defer st.Unlock()
	for _, id := range ids {
		if t := st.Task(id); t == nil || !t.IsQueued() {
			continue
		}
		explanation, err := st.Explain(id)
		if err != nil {
			continue
		}
		text := fmt.Sprintf("queued as task %d, with %d ahead of it: %s", id, explanation.Ahead, explanation.Reason.Msg)
		if at := explanation.Start.Likely; at != 0 && at != math.MaxInt64 { // The estimate is known and finite.
			text += "; expected to start at " + at.Std().Format("15:04 MST on 2 January")
		}
		text = strings.Join(append([]string{text}, explanation.Options.For(work.RoleTenant)...), "; ")
		out[id] = text
	}
	return out
}

// Headroom returns a namespace's tenant, and the thousandths of a GPU left under its own quota limit.
// Without a limit, milli is math.MaxInt.
func (r Reader) Headroom(namespace string) (tenant string, milli int) {
	st := r.lock()
	defer st.Unlock()
	tenant = st.TenantOf(namespace)
	return tenant, st.MilliLeftUnderLimit(tenant)
}

// TeamHeadroom is Headroom for the team of a namespace's tenant, such as team/vision, or "".
func (r Reader) TeamHeadroom(namespace string) (team string, milli int) {
	st := r.lock()
	defer st.Unlock()
	if name := st.TeamOf(st.TenantOf(namespace)); name != "" {
		team = work.TeamPrefix + name
	}
	return team, st.MilliLeftUnderLimit(team)
}

// WithinGuarantee reports whether a tenant's guaranteed quota has room for some more thousandths of GPUs.
func (r Reader) WithinGuarantee(tenant string, milli int) bool {
	st := r.lock()
	defer st.Unlock()
	return st.HasGuaranteeFor(tenant, milli)
}

// Outranked lists the running tasks that a queued task may preempt now by its priority, the least urgent and newest first.
func (r Reader) Outranked(id work.TaskID) (ids []work.TaskID) {
	st := r.lock()
	defer st.Unlock()
	t := st.Task(id)
	if t == nil || !t.PreemptsLower() {
		return nil
	}
	var victims []*engine.Task
	for _, v := range st.Tasks() {
		if v.Lease() != nil && t.MayPreemptByPriority(v) && st.liveNow() >= t.MayPreemptAt(v) {
			victims = append(victims, v)
		}
	}
	slices.SortFunc(victims, func(a, b *engine.Task) int {
		return cmp.Or(cmp.Compare(b.Spec.Priority, a.Spec.Priority), cmp.Compare(a.Spec.SubPriority, b.Spec.SubPriority), cmp.Compare(b.ID, a.ID))
	})
	for _, v := range victims {
		ids = append(ids, v.ID)
	}
	return ids
}

// BoundParts returns the allocation of each listed member whose attempt is still current.
func (r Reader) BoundParts(bindings []site.Binding) map[work.Owner]site.Part {
	out := map[work.Owner]site.Part{}
	st := r.lock()
	defer st.Unlock()
	for _, b := range bindings {
		t := st.Task(b.Owner.Task)
		isCurrentAttempt := t != nil && t.Lease() != nil && t.Epoch == b.Owner.Epoch
		if isCurrentAttempt && b.Owner.Member < len(t.Lease().Parts) {
			out[b.Owner] = st.sitePart(t, t.Lease().Parts[b.Owner.Member])
		}
	}
	return out
}

// TenantOf returns the tenant of a Kubernetes namespace.
func (r Reader) TenantOf(namespace string) string {
	st := r.lock()
	defer st.Unlock()
	return st.TenantOf(namespace)
}

// NeedsCapacity reports whether a task is queued for a reason that more hosts would resolve.
func (r Reader) NeedsCapacity(id work.TaskID) bool {
	capacityCodes := []work.Code{
		work.WaitGPUs,
		work.WaitCPUOrMemory,
		work.WaitTurn,
		work.WaitNoFeasibleHost,
		work.WaitOwnReservation,
		work.WaitGuarantee,
	}
	return slices.Contains(capacityCodes, r.whyQueued(Scope{}, id).Code)
}

// QueuedWorkers returns what each queued model worker requires of a new host.
func (r Reader) QueuedWorkers() map[work.TaskID]work.Request {
	st := r.lock()
	defer st.Unlock()
	all := map[work.TaskID]work.Request{}
	for _, t := range st.Tasks() {
		if t.IsQueued() && t.IsModelWorker() {
			request := t.Spec.Request
			request.GPUMemMiB = max(request.GPUMemMiB, t.Spec.NewHostGPUMiB)
			all[t.ID] = request
		}
	}
	return all
}

// KeptByBudgets lists the tasks whose PodDisruptionBudgets keep a queued task from its guaranteed quota.
func (r Reader) KeptByBudgets() []work.TaskID {
	st := r.lock()
	defer st.Unlock()
	return st.KeptByBudgets()
}
