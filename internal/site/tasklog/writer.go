// Package tasklog stores a task member's standard output and standard error in the order of writing, in segments of
// bounded size. The file log-N begins with byte N of the output, and err-N lists the ranges of it that are standard
// error. Readers also accept the finished logs that release 0.1.0 stored.
//
// The log of a local process is written by its shim (supervisor process), and the log of a pod by the server (see
// Archive). The server reads both. Both run as the server's user, so a task's user cannot open these files.
package tasklog

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
)

// Writer appends to a log. It is safe for concurrent use.
type Writer struct {
	dir          string
	segmentSize  int64 // bytes
	keepSegments int   // how many full segments at the end are always kept

	prune func()      // deletes what a new segment makes needless; optional
	disk  func() Disk // of dir; nil unless the writer watches it

	appendTo func(*os.File, []byte) (int, error) // tests replace it

	pacing     sync.Mutex // held by a Stream while it waits for the reader and writes
	readerGone bool       // the last wait for a reader timed out; guarded by pacing

	mu                sync.Mutex
	subscribers       map[chan struct{}]bool
	log, stderrRanges *os.File // of the current segment; nil before the first write, and after one that failed
	begin             int64    // the offset of the current segment
	offset            int64    // the offset of the next byte
	lastStderrRange   stderrRange
	stderrRangeCount  int64 // in the current segment
	lastWriteFailed   bool  // the last write was not stored in full
	backpressure      bool  // writes wait for an attached client to catch up; see SetBackpressure
}

// NewWriter returns a Writer for a task's output, which starts a new segment every size bytes. Even on a full disk, it
// retains the first segment and the last keep.
func NewWriter(dir string, size int64, keep int) *Writer {
	w := newWriter(dir, size, keep)
	w.disk = func() Disk { return DiskOf(dir) }
	return w
}

// NewRotatingWriter returns a Writer for a service that never ends. It retains only keep full segments besides the current
// one.
func NewRotatingWriter(dir string, size int64, keep int) *Writer {
	w := newWriter(dir, size, keep)
	w.prune = func() {
		all, _ := segments(dir) // What is not deleted now is deleted at the next rotation.
		for _, old := range all[:max(0, len(all)-1-keep)] {
			_ = old.remove()
		}
	}
	return w
}

func newWriter(dir string, size int64, keep int) *Writer {
	// A full disk may allow no new file, so create a spare one now. If the last write fails, Close renames it to an
	// empty segment that shows readers the gap. This is best effort.
	_ = os.WriteFile(filepath.Join(dir, fileSpare), nil, 0o600)
	return &Writer{dir: dir, segmentSize: size, keepSegments: keep, appendTo: (*os.File).Write, subscribers: map[chan struct{}]bool{}}
}

// stderrRange is a range of offsets that is standard error. It is stored as two little-endian 64-bit numbers.
type stderrRange struct{ From, To int64 }

const stderrRangeSize = 16

// Stream returns a writer for standard output or standard error. It never fails: what cannot be stored,
// as on a full disk, becomes a gap in the offsets, so that the program goes on.
func (w *Writer) Stream(stderr bool) io.Writer {
	return writerFunc(func(b []byte) { w.writePaced(b, stderr) })
}

// writePaced is write with backpressure: if that is enabled, it first waits for the attached client to catch up.
func (w *Writer) writePaced(b []byte, stderr bool) (rotated bool) {
	w.pacing.Lock()
	defer w.pacing.Unlock()
	w.awaitReader()
	return w.write(b, stderr)
}

// write appends b and notifies subscribers. It reports whether the current segment was full, which causes a rotation.
func (w *Writer) write(b []byte, stderr bool) (rotated bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	rotated = w.offset-w.begin >= w.segmentSize
	if beginsMiB := w.offset>>20 != (w.offset+int64(len(b)))>>20; beginsMiB && w.disk != nil && w.spareDisk() {
		rotated = w.offset > w.begin
	}
	if w.log == nil || rotated {
		w.rotate()
	}
	stored := w.store(b, stderr)
	w.lastWriteFailed = stored < len(b)
	if w.lastWriteFailed && w.log != nil { // A segment has no holes, so the next write begins another.
		w.closeFiles()
		w.log = nil
		if w.offset == w.begin && stored == 0 { // Empty segments would push out those with output.
			_ = segmentAt(w.dir, w.begin).remove()
		}
	}
	w.offset += int64(len(b))
	for c := range w.subscribers {
		select {
		case c <- struct{}{}:
		default: // A notification is pending.
		}
	}
	return rotated
}

// store appends to the current segment, and returns how many bytes fitted.
func (w *Writer) store(b []byte, stderr bool) (stored int) {
	if stderr { // The range is stored first, so that no reader takes the bytes for standard output.
		if w.stderrRangeCount == 0 || w.lastStderrRange.To != w.offset { // Start a new range, unless these bytes continue the last one.
			w.lastStderrRange.From = w.offset
			w.stderrRangeCount++
		}
		if w.withinQuota(func() error { return w.endStderrRange(w.offset + int64(len(b))) }) != nil {
			return 0
		}
	}
	_ = w.withinQuota(func() error { // The count tells the caller.
		n, err := w.appendTo(w.log, b[stored:]) // If w.log is nil, n is 0.
		stored += n
		return err
	})
	return stored
}

// writerFunc is an io.Writer that cannot fail.
type writerFunc func([]byte)

func (w writerFunc) Write(b []byte) (int, error) {
	w(b)
	return len(b), nil
}

// Subscribe returns a channel that receives a value at once, and after every later write.
func (w *Writer) Subscribe() (more <-chan struct{}, stop func()) {
	c := make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.subscribers[c] = true
	c <- struct{}{}
	return c, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.subscribers, c)
	}
}

// endStderrRange sets the end of the last range, and stores it.
func (w *Writer) endStderrRange(to int64) error {
	w.lastStderrRange.To = to
	var b [stderrRangeSize]byte
	binary.LittleEndian.PutUint64(b[:8], uint64(w.lastStderrRange.From))
	binary.LittleEndian.PutUint64(b[8:], uint64(to))
	_, err := w.stderrRanges.WriteAt(b[:], (w.stderrRangeCount-1)*stderrRangeSize)
	return err
}

// rotate starts a new segment. If it fails, the current segment keeps growing. The file of stderr ranges is created
// first, because a reader looks for it only once.
func (w *Writer) rotate() {
	next := segmentAt(w.dir, w.offset)
	stderrRanges, err := os.OpenFile(next.stderrRangesPath, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return
	}
	log, err := os.OpenFile(next.path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		_, _ = stderrRanges.Close(), os.Remove(next.stderrRangesPath)
		return
	}
	w.closeFiles()
	w.log, w.stderrRanges = log, stderrRanges
	w.begin = w.offset
	w.stderrRangeCount = 0
	if w.prune != nil {
		w.prune()
	}
}

func (w *Writer) closeFiles() { _, _ = w.log.Close(), w.stderrRanges.Close() }

// Close closes the current segment. If the last write failed, it leaves an empty segment at the final offset, so that
// readers can tell that output is missing.
func (w *Writer) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closeFiles()
	spare := filepath.Join(w.dir, fileSpare)
	if w.lastWriteFailed {
		_ = os.Rename(spare, segmentAt(w.dir, w.offset).path)
	}
	_ = os.Remove(spare)
}

// Printf adds a message from gpupool to standard error. It never waits for a reader.
func (w *Writer) Printf(format string, args ...any) {
	w.write(fmt.Appendf(nil, "gpupool: "+format+"\n", args...), true)
}
