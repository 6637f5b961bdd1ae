package local

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
)

// revisionTracker rejects stale requests, by keeping the latest revision for each owner's slices and for each
// program. It is in memory only. Drivers and runners keep their own durable records of frees and starts.
type revisionTracker struct {
	latest     map[target]targetState
	tombstones []target // finalized targets, oldest first
}

// target is the subject of a request.
type target struct {
	owner   work.Owner
	program int // -1 for the owner's slices
}

type targetState struct {
	revision uint64
	final    bool // it was stopped or freed, so only a repeat of that or a watch may follow
	exited   bool
}

// maxTombstones bounds the number of finalized targets. Stale requests are only seconds late, so old entries can
// go.
const maxTombstones = 1 << 14

// accept records a request, or returns an error if it is stale.
func (t *revisionTracker) accept(w work.Want) error {
	key := target{w.Owner, w.Program}
	final := w.Do == work.Stop
	if w.Do.OfSlices() {
		key.program = -1
		final = w.Do == work.Free
	}
	previous := t.latest[key]
	switch {
	case w.Revision < previous.revision:
		return fmt.Errorf("%s %s is stale: it has revision %d, and %d was already accepted", w.Do, w.Owner, w.Revision, previous.revision)
	case previous.final && !final && w.Do != work.Watch:
		return fmt.Errorf("%s %s is stale: its target was already stopped or freed", w.Do, w.Owner)
	}
	t.set(key, targetState{w.Revision, previous.final || final, previous.exited})
	return nil
}

// finalize records that a program has exited and must never start again.
func (t *revisionTracker) finalize(key target) {
	t.set(key, targetState{t.latest[key].revision, true, true})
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
