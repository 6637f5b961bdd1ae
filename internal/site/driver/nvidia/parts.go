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

// partTable holds the record of each part, and writes a change to disk before it shows it. Callers
// clone a record before they change its slices or state. Its lock may be taken under Driver.mu.
type partTable struct {
	dir string // the driver's

	mu      sync.Mutex
	records map[work.Owner]*record
	freed   driver.FreedOwners
}

// reset replaces all records with those that were read from disk.
func (t *partTable) reset(records map[work.Owner]*record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.records = records
}

// get returns the record of an owner, or nil.
func (t *partTable) get(o work.Owner) *record {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records[o]
}

// put stores a copy of a record.
func (t *partTable) put(r *record) error {
	if err := putFile(recordFile(t.dir, r.Owner), r); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.records[r.Owner] = r.clone()
	return nil
}

// remove deletes a record. A part that has been reported as free must not come back after a crash.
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
func (t *partTable) all() []*record {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.records), func(a, b *record) int { return driver.CompareOwners(a.Owner, b.Owner) })
}

// on returns what the parts hold of one GPU.
func (t *partTable) on(gpuID string) occupancy {
	o := occupancy{gpuID: gpuID}
	for _, r := range t.all() {
		before := len(o.pieces)
		for i := range r.Slices {
			if r.Slices[i].GPUID == gpuID {
				o.pieces = append(o.pieces, heldPiece{&r.Slices[i], r})
			}
		}
		if len(o.pieces) > before {
			o.parts = append(o.parts, r)
		}
	}
	return o
}

// occupancy is a snapshot of the parts on one GPU. It stays true while that GPU's lock is held.
type occupancy struct {
	gpuID  string
	parts  []*record   // sorted by owner
	pieces []heldPiece // their slices on this GPU
}

type heldPiece struct {
	*piece
	part *record
}

// pieceOf returns the piece that an instance is, or nil.
func (o occupancy) pieceOf(g *protocol.GPUInstance, l *protocol.GPUState) *piece {
	for _, p := range o.pieces {
		if p.mig() && p.part.find(p.piece, l) == g {
			return p.piece
		}
	}
	return nil
}

// countForeign counts the instances that gpupool did not create.
func (o occupancy) countForeign(l *protocol.GPUState) (n int) {
	for i := range l.GIs {
		if p := o.pieceOf(&l.GIs[i], l); p == nil || p.Borrowed {
			n++
		}
	}
	return n
}

// hasOwnInstance reports whether gpupool has created one of the MIG instances.
func (o occupancy) hasOwnInstance() bool {
	return slices.ContainsFunc(o.pieces, func(p heldPiece) bool { return p.mig() && !p.Borrowed })
}

func (p heldPiece) usesMPS() bool { return p.Mode == gpu.ModeShared && !p.part.Turns }

// needsMPS reports whether a share is a client of the GPU's MPS daemon, where there is one.
func (o occupancy) needsMPS() bool { return slices.ContainsFunc(o.pieces, heldPiece.usesMPS) }

// servesAnother reports whether another Unix user shares the GPU through MPS. MPS serves one user at
// a time, and blocks the others until all of that user's processes have ended.
func (o occupancy) servesAnother(u *work.User) bool {
	return slices.ContainsFunc(o.pieces, func(p heldPiece) bool {
		same := p.part.User == u || p.part.User != nil && u != nil && p.part.User.UID == u.UID
		return !same && p.usesMPS()
	})
}

// ownerHitBy returns the owner whose slice an XID hit, or the zero Owner if that is ambiguous.
func (o occupancy) ownerHitBy(e protocol.Event) work.Owner {
	var hit []work.Owner
	for _, p := range o.pieces {
		if e.GI == protocol.WholeGPU || p.mig() && p.Made && p.GI == e.GI {
			hit = append(hit, p.part.Owner)
		}
	}
	if len(slices.Compact(hit)) == 1 {
		return hit[0]
	}
	return work.Owner{}
}
