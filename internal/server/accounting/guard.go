package accounting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The thrash guard is a circuit breaker. It switches a dynamic (GPU-sharing) pool to static mode if the pool makes too
// many moves, too many of them fail, or woken tasks wait too long. A move is a park (suspend), wake (resume), resize
// or restart of a task. Only an operator switches the pool back, because an automatic return would flap.

// thrashGuard is a pool's record of recent moves. The JSON keys are persisted; do not rename them.
type thrashGuard struct {
	Detector thrashDetector `json:"jitter"`
	Log      []moveRecord   `json:"notes,omitempty"` // the last moves, oldest first
}

// moveRecord describes a move or its failure, to explain a fallback to static mode.
type moveRecord struct {
	At     work.Time   `json:"at"`
	Task   work.TaskID `json:"task"`
	Action string      `json:"what"`
	Reason string      `json:"why,omitempty"`
}

func (r moveRecord) String() string {
	line := fmt.Sprintf("%s task %d %s", r.At.Std().Format("2006-01-02 15:04:05"), r.Task, r.Action)
	if r.Reason != "" {
		line += ": " + r.Reason
	}
	return line
}

// maxMoveRecords is the number of moves that a pool retains.
const maxMoveRecords = 20

// isResumed reports whether a task was parked, has been woken, and is running again.
func isResumed(t *engine.Task) bool {
	return t.IsRunning() && t.Lease() != nil && t.Lease().ResumedFromEpoch != 0
}

// updateTaskCounts updates the detector's counts of the tasks that have a lease (leased), and of those that are running
// again after being parked (woken). ent remembers what this task has contributed to each count, 0 or 1.
func (p *pool) updateTaskCounts(t *engine.Task, ent *entry, now work.Time) {
	leased, woken := 0, 0
	if t.Lease() != nil {
		leased = 1
	}
	if isResumed(t) {
		woken = 1
	}
	if detector := &p.guard.Detector; leased != ent.leased || woken != ent.woken {
		detector.advance(now, p.guardLimits().Window)
		detector.LeasedTasks += leased - ent.leased
		detector.Woken += woken - ent.woken
		ent.leased = leased
		ent.woken = woken
	}
}

func (p *pool) guardLimits() work.Guard { return guardWithDefaults(p.elastic.Guard) }

// trackUserPark sets ent.parkedByUser when a user parks the task, and clears it once the task runs again or has lost
// its lease. It reports whether the state change f belongs to such a park or to the wake after it. The guard counts
// only the scheduler's moves; otherwise any user could force a pool into static mode.
func (ent *entry) trackUserPark(t *engine.Task, f engine.Fact) bool {
	if s, ok := f.(engine.Suspending); ok {
		ent.parkedByUser = s.By != "" // By is empty if the scheduler parked the task.
	}
	byUser := ent.parkedByUser
	if l := t.Lease(); l == nil || t.IsRunning() && l.Parts[0].Phase == engine.PhaseRunning {
		ent.parkedByUser = false
	}
	return byUser
}

// observeMove records the state change f if it starts, completes or fails a park, wake, resize or restart.
//
// Call it after the engine has applied f, and before updateTaskCounts. The order matters: a wake has just completed if
// the task is running again, but updateTaskCounts has not yet counted it as woken.
func (lg *Ledger) observeMove(t *engine.Task, f engine.Fact) {
	if ent := lg.tasks[t.ID]; ent != nil && ent.trackUserPark(t, f) {
		return // A user's park and the wake after it do not count.
	}

	move := bucket{Moves: 1}
	switch f := f.(type) {
	case engine.Suspending:
		lg.recordMove(t, move, "is suspended", f.Reason.Msg)
	case engine.Resuming:
		lg.recordMove(t, move, "resumed in place", "")
	case engine.Placed:
		if f.ResumedFromEpoch != 0 {
			lg.recordMove(t, move, "was woken and has GPUs again", "")
		}
	case engine.Resizing:
		lg.recordMove(t, move, "is resized", f.Reason.Msg)
	case engine.MoveFailed:
		// A lease has one part for each gang member. The first part's phase tells which step of the move failed.
		counts := bucket{Failed: 1}
		resumingOnOtherGPUs := f.Move == work.MoveWake && t.OriginalSlices != nil &&
			t.Lease().Parts[0].Phase == engine.PhaseResuming
		if resumingOnOtherGPUs {
			counts.Failed = 0 // Expected: a woken task tries other GPUs once, then waits for its original ones.
		}
		if t.Lease() != nil && t.Lease().Parts[0].Phase == engine.PhaseCreatingSlices {
			counts.SliceFailures = 1
		}
		lg.recordMove(t, counts, string(f.Move)+" failed", f.Err)
	case engine.LeaseClosing:
		// Count a lease that closes because its slices could not be created, or not in time. A member that has an exit
		// status did get its slices.
		notCreated := func(p *engine.Part) bool { return p.Phase == engine.PhaseFreeing && p.Exit == nil }
		creationTimedOut := f.Reason.Code == work.AllocTimeout && slices.ContainsFunc(t.Lease().Parts, notCreated)
		if f.Reason.Code == work.CreateSlicesFailed || creationTimedOut {
			lg.recordMove(t, bucket{SliceFailures: 1}, "could not be given its slices", f.Reason.Msg)
		}
	case engine.StateChanged:
		switch ent := lg.tasks[t.ID]; {
		case f.State == work.Yielding && (f.Reason.IsMove()):
			// The task is being stopped (Yielding), to restart with another size or placement.
			lg.recordMove(t, move, "is restarted", f.Reason.Msg)
		case isResumed(t) && ent != nil && ent.woken == 0: // A wake is complete. Count its wait, without a log entry.
			lg.recordMove(t, bucket{Wakes: 1, WaitTime: lg.e.Now().Sub(t.QueuedAt)}, "", "")
		}
	}
}

// recordMove adds counts to the pool's thrash detector, and logs the move unless action is empty.
func (lg *Ledger) recordMove(t *engine.Task, counts bucket, action, reason string) {
	p := lg.pools[t.Spec.Pool]
	g := &p.guard
	lg.movedSinceCheck = true
	g.Detector.add(lg.e.Now(), p.guardLimits().Window, counts)
	if action == "" {
		return
	}
	if n := len(g.Log); n >= maxMoveRecords {
		g.Log = slices.Delete(g.Log, 0, n-maxMoveRecords+1)
	}
	g.Log = append(g.Log, moveRecord{lg.e.Now(), t.ID, action, reason})
}

// TakeStaticFallbacks returns an event that sets static mode for each dynamic pool that exceeds a limit. It checks only
// if a task has moved since the last call.
func (lg *Ledger) TakeStaticFallbacks() (out []engine.Event) {
	if !lg.movedSinceCheck {
		return nil
	}
	lg.movedSinceCheck = false
	for _, v := range lg.e.Pools() {
		p := lg.pools[v.Name]
		if p.mode != work.Dynamic && !slices.Contains(slices.Collect(maps.Values(p.tenantModes)), work.Dynamic) { // map order is irrelevant: any match will do
			continue
		}
		if reason := p.guard.Detector.exceededLimit(p.elastic.Guard, lg.e.Now()); reason != "" {
			fallback := engine.SetMode{Pool: v.Name, Mode: work.Static, By: engine.ByThrashGuard, Reason: reason}
			for _, record := range p.guard.Log {
				fallback.Log = append(fallback.Log, record.String())
			}
			out = append(out, fallback)
		}
	}
	return out
}
