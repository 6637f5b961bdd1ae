package bolt

import "os"

// preallocator reserves disk space ahead of need, so that a task that fills the disk does not stop the server. The
// space is part of the journal file: a separate ballast file would not work, because the task would take the space as
// soon as it was freed. Preallocation has no effect on copy-on-write file systems (btrfs, ZFS).
type preallocator struct {
	headroom  int64 // bytes to reserve beyond the data; 0 disables preallocation
	allocated int64 // end offset of the allocated space
	lastUsed  int64 // size of the data at the last attempt
}

// ensure extends the allocation once half of the headroom is used up. On a nearly full disk it settles for less, and
// retries when the size of the data changes.
func (p *preallocator) ensure(path string, used int64) {
	if p.headroom == 0 || p.allocated-used >= p.headroom/2 || used == p.lastUsed {
		return
	}
	p.lastUsed = used
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return
	}
	defer f.Close()
	for extra := p.headroom; extra > p.headroom/64; extra /= 2 {
		if allocate(f, used+extra) == nil {
			p.allocated = used + extra
			return
		}
	}
}
