package engine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// An admin's change of a quota or a pool applies to the tasks that exist. To say whom it hurts, this file compares what
// could happen to each task before and after it. So no setting needs a warning of its own, and none decides anything here.

const (
	riskGuarantee   state.RiskKind = "guarantee"
	riskPriority    state.RiskKind = "priority"
	riskRequeue     state.RiskKind = "requeue"
	riskRunLimit    state.RiskKind = "run limit"
	riskIdleLimit   state.RiskKind = "idle limit"
	riskIdleReclaim state.RiskKind = "idle reclaim"
	riskBlocked     state.RiskKind = "blocked"
	riskPassed      state.RiskKind = "passed"
)

type risk struct {
	kind     state.RiskKind
	severity int64  // a change hurts if it raises this
	text     string // it follows "it" or "they"
}

// AdminChange applies a change of quotas or pools, and says whom that hurts: in Output.Warnings, and in a fact for each
// task. It walks all tasks twice.
type AdminChange struct{ Change Event }

func (ev AdminChange) apply(e *Engine) {
	before, floorLacked := e.allRisks(), e.floorShortfall()
	if ev.Change.apply(e); e.step.Out.Err != nil {
		return
	}
	hurt := e.noteNewRisks(before)
	for _, kind := range slices.Sorted(maps.Keys(hurt)) {
		e.step.Out.Warnings = append(e.step.Out.Warnings, e.summariseRisk(hurt[kind]))
	}
	if e.floorShortfall() > floorLacked {
		e.step.Out.Warnings = append(e.step.Out.Warnings, e.DescribeFloorAtRisk())
	}
}

// noteNewRisks records each risk that a task did not have before, and returns those facts.
func (e *Engine) noteNewRisks(before map[work.TaskID][]risk) map[state.RiskKind][]PutAtRisk {
	after, hurt := e.allRisks(), map[state.RiskKind][]PutAtRisk{}
	for _, id := range slices.Sorted(maps.Keys(after)) {
		for _, r := range after[id] {
			if !slices.ContainsFunc(before[id], func(old risk) bool { return old.kind == r.kind && old.severity >= r.severity }) {
				f := PutAtRisk{Task: id, Risk: r.kind, Text: r.text}
				e.step.Emit(f)
				hurt[r.kind] = append(hurt[r.kind], f)
			}
		}
	}
	return hurt
}

// summariseRisk counts the tasks that have a new risk of one kind, and names the first few.
func (e *Engine) summariseRisk(hurt []PutAtRisk) string {
	const maxNamed = 5
	firstFew := func(names []string) string {
		if len(names) > maxNamed {
			return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
		}
		return strings.Join(names, ", ")
	}
	var ids []string
	tenants, subject := map[string]bool{}, "they"
	for _, f := range hurt {
		ids = append(ids, fmt.Sprint(f.Task))
		tenants[e.env.Tasks[f.Task].Tenant()] = true
		if f.Text != hurt[0].Text {
			subject = "for example, task " + ids[0]
		}
	}
	owners := firstFew(slices.Sorted(maps.Keys(tenants)))
	if len(hurt) == 1 {
		return fmt.Sprintf("this change affects task %s of %s: it %s", ids[0], owners, hurt[0].Text)
	}
	return fmt.Sprintf("this change affects %d tasks of %s (%s): %s %s", len(hurt), owners, firstFew(ids), subject, hurt[0].Text)
}

// DescribeRisks says how admins' changes have made a task worse off, as far as that still holds.
func (e *Engine) DescribeRisks(t *Task) (out []string) {
	if len(t.PutAtRisk) == 0 {
		return nil
	}
	for _, r := range e.newRiskFinder().risksOf(t) {
		if slices.Contains(t.PutAtRisk, r.kind) {
			out = append(out, "after an admin's change, it "+r.text)
		}
	}
	return out
}

func (e *Engine) allRisks() map[work.TaskID][]risk {
	all, finder := map[work.TaskID][]risk{}, e.newRiskFinder()
	for id, t := range e.env.Tasks { // map order is irrelevant: the result is a map
		if risks := finder.risksOf(t); len(risks) > 0 {
			all[id] = risks
		}
	}
	return all
}

// riskFinder caches what tasks have in common. It is valid until the next fact.
type riskFinder struct {
	*Engine
	unusedGuarantees int
	blocked          map[blockedKey]string
}

type blockedKey struct {
	pool     *state.Pool
	subQueue queue.SubQueueKey
	class    work.Class
}

func (e *Engine) newRiskFinder() riskFinder {
	return riskFinder{e, e.quota.UnusedGuarantees(), map[blockedKey]string{}}
}

func (rf riskFinder) risksOf(t *Task) (out []risk) {
	if t.HasEnded() || t.IsModelWorker() {
		return nil
	}
	add := func(applies bool, kind state.RiskKind, severity int64, text string) {
		if applies {
			out = append(out, risk{kind, severity, text})
		}
	}
	if t.HasPoolLimit() {
		text := "will be stopped after " + t.DescribeLimit()
		if t.Spec.MaxRuntime > 0 {
			text += ", although " + work.FormatDuration(t.Spec.MaxRuntime) + " were requested"
		}
		add(true, riskRunLimit, -int64(t.RunTimeLimit()), text)
	}
	if t.IsQueued() {
		why := rf.whyCannotStart(t)
		add(why != "", riskBlocked, 0, "cannot start: "+why)
		add(rf.pools.DelayEnd(t) != 0, riskPassed, int64(t.Pool.ReserveAfter),
			"can be passed by later jobs for "+work.FormatDuration(t.Pool.ReserveAfter)+" after becoming first (reserve_after)")
	}
	if t.Spec.Request.NeedsNoGPU() {
		return out
	}
	if maxIdle := t.PoolLimit().MaxIdle; maxIdle > 0 {
		add(true, riskIdleLimit, -int64(maxIdle), "can lose the GPUs by idling for "+work.FormatDuration(maxIdle)+" (max_idle)")
	}
	add(t.AgreedToRequeue(), riskRequeue, 0, "can borrow GPUs, and be requeued when those are taken back (requeue_by_default)")

	if l := t.CurrentLease; l == nil || l.Closing || l.Milli() == 0 {
		return out
	}
	parks := t.IdleAction() == work.IdlePark && rf.env.Parkable(t)
	reclaims := t.Mode() == work.Dynamic && !t.ExemptFromReclaim() && (parks || t.IdleAction() == work.IdleYield)
	add(reclaims && t.Spec.OnIdle == "", riskIdleReclaim, 0, "can lose idle GPUs to queued tasks (elastic.on_idle in a dynamic pool)")
	if !t.NonPreemptible() {
		milli := rf.reclaimableMilli(t)
		add(milli > 0, riskGuarantee, int64(milli), "can be preempted and requeued for another tenant's guaranteed quota")
		add(t.Pool.PreemptLower && t.Spec.Priority != work.High, riskPriority, 0,
			"can be preempted for the same tenant's tasks of higher priority (preempt_lower_priority)")
	}
	return out
}

// reclaimableMilli is how much a running task's tenant could lose to the guaranteed quotas of others.
func (rf riskFinder) reclaimableMilli(t *Task) int {
	excess := -rf.quota.Headroom(t.Tenant())
	if rf.pools.ExceedsReducedGuarantee(t) {
		return excess
	}
	capacity, _, _ := rf.env.Cluster.Capacity(t.Pool.Name)
	inPool := rf.unusedGuarantees - max(capacity-t.Pool.Shares.HeldMilli(), 0)
	return min(excess, max(inPool, rf.placer.ShortfallByKind(t, t.CurrentLease.HeldParts())))
}

// whyCannotStart says why the settings keep a queued task from starting even on free GPUs, or returns "".
func (rf riskFinder) whyCannotStart(t *Task) string {
	key := blockedKey{t.Pool, rf.pools.SubQueueKeyOf(t), t.Spec.Class}
	why, known := rf.blocked[key]
	if !known {
		why = rf.guarantees.WhyForbiddenBySize(t).Msg
		if err := cmp.Or(rf.admission.CheckFeasible(t.Spec), rf.admission.CheckQuota(t.Pool, t.Spec)); err != nil {
			why = err.Error()
		}
		rf.blocked[key] = why
	}
	return why
}
