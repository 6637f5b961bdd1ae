package driver

import "github.com/gpupool/gpupool/internal/core/work"

// maxFreedOwners is the capacity of FreedOwners. Older entries are not needed, because a delayed CreateSlices is only
// seconds late and does not survive a server restart.
const maxFreedOwners = 1 << 16

// FreedOwners is a bounded set of the most recently freed owners (task, epoch and member). It lets a driver reject a
// delayed CreateSlices that arrives after its Free. It is a ring buffer with hash chains, because in the
// simulator updating a Go map of this size costs more than the Free itself.
type FreedOwners struct {
	ring  []freedOwner
	next  int     // index of the oldest entry, once the ring is full
	heads []int32 // by hash, the 1-based ring index of the newest entry; 0 if empty
}

type freedOwner struct {
	owner work.Owner
	older int32 // next entry in the hash chain, encoded as in heads
}

// Has reports whether an owner is remembered.
func (f *FreedOwners) Has(o work.Owner) bool {
	if f.heads == nil {
		return false
	}
	i := f.heads[hashOf(o)]
	for i != 0 && f.ring[i-1].owner != o {
		i = f.ring[i-1].older
	}
	return i != 0
}

// Add remembers an owner, in place of the oldest once the ring is full.
func (f *FreedOwners) Add(o work.Owner) {
	if f.Has(o) {
		return
	}
	if f.heads == nil {
		f.heads = make([]int32, maxFreedOwners)
	}
	i := len(f.ring)
	if i < maxFreedOwners {
		f.ring = append(f.ring, freedOwner{})
	} else {
		i = f.next
		f.next = (f.next + 1) % maxFreedOwners
		f.unlink(int32(i) + 1)
	}
	head := &f.heads[hashOf(o)]
	f.ring[i] = freedOwner{o, *head}
	*head = int32(i) + 1
}

// unlink removes the entry with 1-based index i from its hash chain. It must be the oldest entry, and so the last of
// its chain.
func (f *FreedOwners) unlink(i int32) {
	link := &f.heads[hashOf(f.ring[i-1].owner)]
	for *link != i {
		link = &f.ring[*link-1].older
	}
	*link = 0
}

// hashOf keeps tasks with close IDs in neighbouring buckets, for the CPU cache.
func hashOf(o work.Owner) uint64 {
	return (uint64(o.Task) + uint64(o.Epoch)*0x9e37 + uint64(o.Member)*0x79b9) % maxFreedOwners
}
