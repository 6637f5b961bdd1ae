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
	"os"
	"path/filepath"
	"strconv"
	"sync"
)

// Writer keeps what a program says: standard output and standard error in the order in which
// they came, in files of a bounded size of which the oldest are dropped. The file log-N begins
// with byte N of all that was said; err-N beside it says which parts are standard error.
type Writer struct {
	dir  string
	size int64 // of a file, at which the next begins
	keep int   // files beside the current one

	mu          sync.Mutex
	subscribers map[chan struct{}]bool // by who waits for more
	log         *os.File               // nil before the first word
	marks       *os.File
	begin       int64 // of log
	offset      int64 // of what comes next
	lastMark    mark  // the last one
	markCount   int64 // of marks
}

// mark is a part that is standard error: two numbers of 8 bytes in a file of marks.
type mark struct{ From, To int64 }

const markSize = 16

// Stream is a writer for one of the two streams. It never fails: what cannot be kept, as on a
// full disk, is lost, and the program goes on.
func (o *Writer) Stream(stderr bool) writer {
	return func(b []byte) (int, error) {
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.log == nil || o.offset-o.begin >= o.size {
			o.rotate()
		}
		if o.log == nil {
			return len(b), nil
		}
		if stderr {
			o.markStderr(mark{o.offset, o.offset + int64(len(b))})
		}
		n, err := o.log.WriteAt(b, o.offset-o.begin)
		if o.offset += int64(n); err != nil && stderr {
			o.lastMark.To = o.offset
			o.writeMark(o.markCount - 1)
		}
		for c := range o.subscribers {
			select {
			case c <- struct{}{}:
			default: // told already
			}
		}
		return len(b), nil
	}
}

type writer func([]byte) (int, error)

func (w writer) Write(b []byte) (int, error) { return w(b) }

// Subscribe tells of more output.
func (o *Writer) Subscribe() (more <-chan struct{}, stop func()) {
	c := make(chan struct{}, 1)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.subscribers == nil {
		o.subscribers = map[chan struct{}]bool{}
	}
	o.subscribers[c] = true
	c <- struct{}{} // what came before is new to who has just come
	return c, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.subscribers, c)
	}
}

// markStderr says, before it is written, that a part is standard error.
func (o *Writer) markStderr(m mark) {
	if o.markCount > 0 && o.lastMark.To == m.From {
		o.lastMark.To = m.To
	} else {
		o.lastMark = m
		o.markCount++
	}
	o.writeMark(o.markCount - 1)
}

func (o *Writer) writeMark(i int64) {
	var b [markSize]byte
	binary.LittleEndian.PutUint64(b[:8], uint64(o.lastMark.From))
	binary.LittleEndian.PutUint64(b[8:], uint64(o.lastMark.To))
	o.marks.WriteAt(b[:], i*markSize) //nolint:errcheck // it counts as standard output, then
}

// rotate begins a file, and drops the oldest. Its marks come first: a reader looks for them only once.
func (o *Writer) rotate() {
	marks, err := os.OpenFile(filepath.Join(o.dir, fileMarks+"-"+strconv.FormatInt(o.offset, 10)), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return // the current one goes on
	}
	log, err := os.OpenFile(filepath.Join(o.dir, fileLog+"-"+strconv.FormatInt(o.offset, 10)), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		marks.Close()           //nolint:errcheck // nothing was written
		os.Remove(marks.Name()) //nolint:errcheck // empty
		return
	}
	o.Close()
	o.log, o.marks, o.begin, o.markCount = log, marks, o.offset, 0
	all, err := segments(o.dir)
	for i := 0; err == nil && i < len(all)-1-o.keep; i++ {
		os.Remove(all[i].path)  //nolint:errcheck // the next time, then
		os.Remove(all[i].marks) //nolint:errcheck // as above
	}
}

func (o *Writer) Close() {
	if o.log != nil {
		o.log.Close()   //nolint:errcheck // nobody could do anything about it
		o.marks.Close() //nolint:errcheck // as above
	}
}

// Printf adds a line of gpupool's own.
func (o *Writer) Printf(format string, args ...any) {
	fmt.Fprintf(o.Stream(true), "gpupool: "+format+"\n", args...)
}

// NewWriter returns a Writer that begins a segment every size bytes, and keeps that many earlier ones.
func NewWriter(dir string, size int64, keep int) *Writer {
	return &Writer{dir: dir, size: size, keep: keep}
}
