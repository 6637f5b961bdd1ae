// Package tasklog stores a member's standard output and standard error in the order of writing, in
// segments of bounded size. The file log-N begins with byte N of the output, and err-N lists its ranges
// that are standard error. Readers also accept the files of 0.1.0, whose shims outlive an upgrade.
//
// A shim writes the log of a local process, and the server that of a pod (Archive). The server reads
// both. All of that runs as the server's user: a task's user cannot open these files.
package tasklog

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
)

// Writer appends to a log, and deletes its oldest segments. It is safe for concurrent use.
type Writer struct {
	dir  string
	size int64 // at which a segment is full
	keep int   // how many full segments are kept

	pacing     sync.Mutex // held by a Stream while it waits for the reader and writes
	readerGone bool       // the last wait for a reader was in vain; guarded by pacing

	mu          sync.Mutex
	subscribers map[chan struct{}]bool
	log, marks  *os.File // of the current segment; nil before the first write, and after one that failed
	begin       int64    // the offset of the current segment
	offset      int64    // the offset of the next byte
	lastMark    mark
	markCount   int64 // in the current segment
	lost        bool  // the last write was not stored in full
	paced       bool  // see Pace
}

// NewWriter returns a Writer that begins a segment every size bytes, and keeps that many earlier ones.
func NewWriter(dir string, size int64, keep int) *Writer {
	_ = os.WriteFile(filepath.Join(dir, fileSpare), nil, 0o600) // Only a gap at the very end needs it.
	return &Writer{dir: dir, size: size, keep: keep, subscribers: map[chan struct{}]bool{}}
}

// mark is a range of offsets that is standard error. It is stored as two little-endian 64-bit numbers.
type mark struct{ From, To int64 }

const markSize = 16

// Stream returns a writer for standard output or standard error. It never fails: what cannot be stored,
// as on a full disk, becomes a gap in the offsets, so that the program goes on.
func (w *Writer) Stream(stderr bool) io.Writer {
	return writerFunc(func(b []byte) { w.writePaced(b, stderr) })
}

func (w *Writer) writePaced(b []byte, stderr bool) (rotated bool) {
	w.pacing.Lock()
	defer w.pacing.Unlock()
	w.awaitReader()
	return w.write(b, stderr)
}

// write reports whether the current segment was full.
func (w *Writer) write(b []byte, stderr bool) (rotated bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	rotated = w.offset-w.begin >= w.size
	if w.log == nil || rotated {
		w.rotate()
	}
	stored := w.store(b, stderr)
	if w.lost = stored < len(b); w.lost && w.log != nil { // A segment has no holes, so the next write begins another.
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
func (w *Writer) store(b []byte, stderr bool) int {
	if stderr { // The mark comes first, so that no reader takes the bytes for standard output.
		if w.markCount == 0 || w.lastMark.To != w.offset {
			w.lastMark.From = w.offset
			w.markCount++
		}
		if w.endMark(w.offset+int64(len(b))) != nil {
			return 0
		}
	}
	n, _ := w.log.Write(b) // A nil file takes nothing.
	return n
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

// endMark sets the end of the last mark, and stores it.
func (w *Writer) endMark(to int64) error {
	w.lastMark.To = to
	var b [markSize]byte
	binary.LittleEndian.PutUint64(b[:8], uint64(w.lastMark.From))
	binary.LittleEndian.PutUint64(b[8:], uint64(to))
	_, err := w.marks.WriteAt(b[:], (w.markCount-1)*markSize)
	return err
}

// rotate begins a segment and deletes the oldest. If it fails, the current one grows on. The file of
// marks is created first, because a reader looks for it only once.
func (w *Writer) rotate() {
	next := segmentAt(w.dir, w.offset)
	marks, err := os.OpenFile(next.marks, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return
	}
	log, err := os.OpenFile(next.path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		_, _ = marks.Close(), os.Remove(next.marks)
		return
	}
	w.closeFiles()
	w.log, w.marks, w.begin, w.markCount = log, marks, w.offset, 0
	all, _ := segments(w.dir) // What is not deleted now is deleted at the next rotation.
	for _, old := range all[:max(0, len(all)-1-w.keep)] {
		_ = old.remove()
	}
}

func (w *Writer) closeFiles() { _, _ = w.log.Close(), w.marks.Close() }

// Close closes the current segment. If the end of the output was lost, an empty segment records where it was.
func (w *Writer) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closeFiles()
	spare := filepath.Join(w.dir, fileSpare)
	if w.lost {
		_ = os.Rename(spare, segmentAt(w.dir, w.offset).path)
	}
	_ = os.Remove(spare)
}

// Printf adds a message from gpupool to standard error. It never waits for a reader.
func (w *Writer) Printf(format string, args ...any) {
	w.write(fmt.Appendf(nil, "gpupool: "+format+"\n", args...), true)
}
