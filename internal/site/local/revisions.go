package local

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
)

// revisionTracker rejects stale requests of the scheduler, by keeping the latest revision for each target. It is in
// memory only. Drivers and runners keep their own durable records of frees and starts.
type revisionTracker struct {
	latest     map[target]targetState
	tombstones []target // finalized targets, oldest first
}

// target is what a request acts on: the slices (GPUs or GPU fractions) of a task's member, or the program that runs on
// them.
type target struct {
	owner  work.Owner
	slices bool // false for its program
}

type targetState struct {
	revision uint64
	final    bool // stopped or freed; only another stop, free or watch request is accepted
	exited   bool // the program has exited, so later requests must not mark its slices as in use
}

// maxTombstones bounds the number of finalized targets. Stale requests arrive only seconds late, so old entries can
// safely be dropped.
const maxTombstones = 1 << 14

// accept records a request, or returns an error if it is stale.
func (t *revisionTracker) accept(req work.Command) error {
	key := target{req.Owner, req.Action.AppliesToSlices()}
	final := req.Action == work.Stop || req.Action == work.Free
	previous := t.latest[key]
	switch {
	case req.Revision < previous.revision:
		return fmt.Errorf("%s %s is stale: it has revision %d, and %d was already accepted",
			req.Action, req.Owner, req.Revision, previous.revision)
	case previous.final && !final && req.Action != work.Watch:
		return fmt.Errorf("%s %s is stale: its target was already stopped or freed", req.Action, req.Owner)
	}
	t.set(key, targetState{revision: req.Revision, final: previous.final || final, exited: previous.exited})
	return nil
}

// finalize records that a program has exited and must never start again.
func (t *revisionTracker) finalize(key target) {
	t.set(key, targetState{revision: t.latest[key].revision, final: true, exited: true})
}

func (t *revisionTracker) set(key target, state targetState) {
	if t.latest == nil {
		t.latest = map[target]targetState{}
	}
	if state.final && !t.latest[key].final {
		t.tombstones = append(t.tombstones, key)
		if len(t.tombstones) > maxTombstones {
			delete(t.latest, t.tombstones[0])
			t.tombstones = t.tombstones[1:]
		}
	}
	t.latest[key] = state
}
