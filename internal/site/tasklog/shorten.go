package tasklog

import (
	"errors"
	"math"
	"slices"
	"syscall"
)

// A task's log stays whole while its disk has room. Once that is short, a long log loses its middle. Its beginning has the
// program's settings, and its end the result.

// SegmentMiB and EndSegments are the shape of a task's log, which always keeps its first segment and that many at its end.
const (
	SegmentMiB  = 16
	EndSegments = 3
)

// Disk is the state of a file system.
type Disk struct {
	Size, Free int64 // bytes
	FreeInodes uint64
}

// DiskOf describes the file system of a directory. What it does not report counts as plenty.
func DiskOf(dir string) Disk {
	d := Disk{Size: math.MaxInt64, Free: math.MaxInt64, FreeInodes: math.MaxUint64}
	var st syscall.Statfs_t
	if syscall.Statfs(dir, &st) != nil {
		return d
	}
	if block := int64(st.Bsize); st.Blocks > 0 { //nolint:unconvert // The types differ between platforms.
		d.Size, d.Free = int64(st.Blocks)*block, int64(st.Bavail)*block
	}
	if st.Files > 0 { // Btrfs has no fixed number.
		d.FreeInodes = st.Ffree
	}
	return d
}

// Reserve is the free space below which logs are shortened.
func (d Disk) Reserve() int64 { return min(d.Size/10, 10<<30) }

// Expendable returns how many bytes Shorten can delete of the log in a directory.
func Expendable(dir string) (sum int64) {
	for _, s := range middle(dir, SegmentMiB<<20, EndSegments) {
		sum += s.size()
	}
	return sum
}

// Shorten deletes the middle of a task's log, oldest part first, until there is enough space. The log may be growing.
func Shorten(dir string, enough func() bool) error {
	return shorten(middle(dir, SegmentMiB<<20, EndSegments), enough)
}

func shorten(expendable []segment, enough func() bool) (err error) {
	for _, s := range expendable {
		if enough() {
			break
		}
		err = errors.Join(err, s.remove())
	}
	return err
}

// middle lists the segments between the first segmentSize bytes of a log and its end. It counts bytes, because a full disk
// leaves short segments. The newest is never listed, since a writer may have it open.
func middle(dir string, segmentSize int64, endSegments int) []segment {
	all, _ := segments(dir) // What cannot be listed cannot be deleted either.
	if len(all) == 0 || all[0].isLegacy {
		return nil
	}
	first, last := 0, len(all)-1
	for kept := int64(0); first < last && kept < segmentSize; first++ {
		kept += all[first].size()
	}
	for kept := all[last].size(); first < last && kept < int64(endSegments)*segmentSize; {
		last--
		kept += all[last].size()
	}
	return slices.Clip(all[first:last])
}

// spareDisk is a writer's own check, for a program that prints faster than the server looks, or while that is down. Unless
// the server has restricted the log, it acts later than the server, which can choose among all logs. It reports whether the
// log is down to its stubs, and so needs a new segment.
func (w *Writer) spareDisk() (needsSegment bool) {
	d := w.disk()
	below, want := d.Reserve()/2, d.Reserve()
	keepFree := restrictionOf(w.dir)
	if keepFree > 0 {
		below, want = keepFree, keepFree
	}
	if d.Free >= below {
		return false
	}
	_ = shorten(middle(w.dir, w.segmentSize, w.keepSegments), func() bool { return w.disk().Free >= want }) // The next check tries again.

	// The margin lets a long log of the same tenant, which frees a segment at a time, spare this one.
	enough := func() bool { return w.disk().Free >= keepFree-2*w.segmentSize }
	if keepFree == 0 || enough() {
		return false
	}
	_ = CutToStubs(w.dir, enough)
	return !w.backpressure // Its reader is waited for at the end of a full segment.
}

// withinQuota calls write, and once more if the log can make room in a quota that it has met. The quota of a user or of a
// network volume does not show in Disk, so nothing tells how much is enough. The log therefore gives up its whole middle,
// and grows none again: it would fill the quota anew, and fail a checkpoint.
func (w *Writer) withinQuota(write func() error) error {
	err := write()
	if !errors.Is(err, syscall.EDQUOT) || w.disk == nil || len(middle(w.dir, w.segmentSize, w.keepSegments)) == 0 {
		return err
	}
	w.prune = func() {
		_ = shorten(middle(w.dir, w.segmentSize, w.keepSegments), func() bool { return false }) // The next segment tries again.
	}
	w.prune()
	return write()
}
