package nvidia

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// partTable holds the record of each part: the GPU slices allocated to one task member, its owner. A change becomes
// visible only once it is on disk. Callers clone a record before they modify it. The table's lock may be taken while
// Driver.mu is held.
type partTable struct {
	dir string // Options.Dir

	mu      sync.Mutex
	records map[work.Owner]*partRecord
	freed   driver.FreedOwners
}

// reset replaces all records in memory.
func (t *partTable) reset(records map[work.Owner]*partRecord) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.records = records
}

// get returns the record of an owner, or nil.
func (t *partTable) get(o work.Owner) *partRecord {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records[o]
}

// put stores a copy of a record.
func (t *partTable) put(r *partRecord) error {
	if err := writeJSON(recordFile(t.dir, r.Owner), r); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.records[r.Owner] = r.clone()
	return nil
}

// remove deletes a record and syncs its directory, so that a freed part cannot reappear after a crash.
func (t *partTable) remove(o work.Owner) error {
	name := recordFile(t.dir, o)
	err := os.Remove(name)
	if err == nil {
		err = fsutil.SyncDir(filepath.Dir(name))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.records, o)
	return nil
}

func (t *partTable) markFreed(o work.Owner) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.freed.Add(o)
}

func (t *partTable) wasFreed(o work.Owner) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.freed.Has(o)
}

// all returns the records, sorted by owner.
func (t *partTable) all() []*partRecord {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.records), func(a, b *partRecord) int { return driver.CompareOwners(a.Owner, b.Owner) })
}

// onGPU returns the parts and slices on one GPU.
func (t *partTable) onGPU(gpuID string) occupancy {
	o := occupancy{gpuID: gpuID}
	for _, r := range t.all() {
		before := len(o.slices)
		for i := range r.Slices {
			if r.Slices[i].GPUID == gpuID {
				o.slices = append(o.slices, ownedSlice{&r.Slices[i], r})
			}
		}
		if len(o.slices) > before {
			o.parts = append(o.parts, r)
		}
	}
	return o
}

// occupancy is a snapshot of the parts on one GPU. It remains valid while that GPU's lock is held.
type occupancy struct {
	gpuID  string
	parts  []*partRecord // sorted by owner
	slices []ownedSlice  // their slices on this GPU
}

// ownedSlice is a slice together with the part that it belongs to.
type ownedSlice struct {
	*sliceRecord
	part *partRecord
}

// sliceOf returns the slice that owns an instance, or nil.
func (o occupancy) sliceOf(g *protocol.GPUInstance, state *protocol.GPUState) *sliceRecord {
	for _, p := range o.slices {
		if p.isMIG() && p.part.findInstance(p.sliceRecord, state) == g {
			return p.sliceRecord
		}
	}
	return nil
}

// countForeign counts the instances that gpupool did not create.
func (o occupancy) countForeign(state *protocol.GPUState) (n int) {
	for i := range state.GIs {
		// A static instance is foreign even while a task holds it, because it existed before that task.
		if p := o.sliceOf(&state.GIs[i], state); p == nil || p.StaticInstance {
			n++
		}
	}
	return n
}

// hasOwnInstance reports whether gpupool has created one of the MIG instances.
func (o occupancy) hasOwnInstance() bool {
	return slices.ContainsFunc(o.slices, func(p ownedSlice) bool { return p.isMIG() && !p.StaticInstance })
}

func (s ownedSlice) usesMPS() bool { return s.Mode == gpu.ModeShared && !s.part.TimeSliced }

// needsMPS reports whether any share on the GPU should use MPS. It does not check that MPS is available.
func (o occupancy) needsMPS() bool { return slices.ContainsFunc(o.slices, ownedSlice.usesMPS) }

// mpsServesOtherUser reports whether another Unix user shares the GPU through MPS. MPS serves one user at
// a time, and blocks the others until all of that user's processes have ended.
func (o occupancy) mpsServesOtherUser(u *work.User) bool {
	return slices.ContainsFunc(o.slices, func(p ownedSlice) bool {
		// The pointer comparison covers two nil users.
		same := p.part.User == u || p.part.User != nil && u != nil && p.part.User.UID == u.UID
		return !same && p.usesMPS()
	})
}

// affectedOwner returns the owner whose slice an XID hit, or the zero Owner if that is ambiguous.
func (o occupancy) affectedOwner(e protocol.Event) work.Owner {
	var hit []work.Owner
	for _, p := range o.slices {
		// The XID names the whole GPU or one MIG GPU instance (GI).
		if e.GI == protocol.WholeGPU || p.isMIG() && p.GIKnown && p.GI == e.GI {
			hit = append(hit, p.part.Owner)
		}
	}
	if len(slices.Compact(hit)) == 1 {
		return hit[0]
	}
	return work.Owner{}
}
