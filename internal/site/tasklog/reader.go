package tasklog

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"sync"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// A log is a series of segment files. Offsets count bytes from the start of the whole output, and a segment's begin is
// the offset of its first byte. There are gaps where output was deleted or could not be stored. Standard output and
// standard error are interleaved, and each segment has a file that lists the sorted ranges [From, To) that are standard
// error.

// WaitFunc is called when a reader has reached the end of the log. It returns nil once there may be
// more to read, or io.EOF if there will be no more. Its context ends when the reader is closed.
type WaitFunc func(context.Context) error

// Open returns a reader of the log in a directory, at the position that o selects.
func Open(ctx context.Context, dir string, o runner.LogOptions, wait WaitFunc) (runner.Log, error) {
	all, err := segments(dir)
	if err != nil {
		return nil, err
	}
	l := &reader{dir: dir, offset: o.From, wait: wait, foreground: o.Foreground}
	if o.Tail > 0 {
		if l.offset, err = tail(all, o.Tail); err != nil {
			return nil, err
		}
	}
	if o.TailBytes > 0 && len(all) > 0 {
		last := all[len(all)-1]
		l.offset = max(l.offset, last.begin+last.size()-o.TailBytes)
	}
	l.ctx, l.cancel = context.WithCancel(ctx)
	context.AfterFunc(l.ctx, l.release)
	return l, nil
}

// reader implements runner.Log. Only Close may be called from another goroutine.
type reader struct {
	ctx    context.Context //nolint:containedctx // Read has no parameter for it.
	cancel context.CancelFunc
	dir    string
	wait   WaitFunc

	foreground bool // the writer waits for this reader; see Writer.SetBackpressure

	mu           sync.Mutex // guards the files
	offset       int64      // of the next byte
	file         *os.File
	stderrRanges *os.File // lists the segment's standard error ranges; nil if there is no such file
	begin        int64    // the offset of file's first byte

	last   int64 // the offset of the bytes that were read last
	stderr bool  // whether those are standard error
}

// LastReadPosition implements runner.Log.
func (r *reader) LastReadPosition() (at int64, stderr bool) { return r.last, r.stderr }

// Missing implements runner.GapCounter.
func (r *reader) Missing() (bytes int64) {
	all, _ := segments(r.dir) // Read reports the error.
	next := r.offset
	for _, s := range all {
		if s.begin < runner.UnknownOffset || next >= runner.UnknownOffset {
			bytes += max(0, s.begin-next)
		}
		next = max(next, s.begin+s.size())
	}
	return bytes
}

// Merged implements runner.MergeReporter.
func (r *reader) Merged() bool { return exists(filepath.Join(r.dir, fileMerged)) }

// Close implements io.Closer. It interrupts a Read that waits.
func (r *reader) Close() error {
	r.cancel()
	return nil
}

// Read implements io.Reader.
func (r *reader) Read(b []byte) (int, error) {
	for len(b) > 0 {
		if n, err := r.readAvailable(b); n > 0 || err != nil {
			return n, err
		}
		if err := r.wait(r.ctx); err != nil {
			r.release()
			return 0, err
		}
	}
	return 0, nil
}

// release closes the files, which unblocks a writer that is waiting for this reader.
func (r *reader) release() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closeFiles()
}

func (r *reader) closeFiles() {
	_, _ = r.file.Close(), r.stderrRanges.Close() // They were only read, and may be nil.
	r.file, r.stderrRanges = nil, nil
}

// readAvailable reads bytes of one stream without waiting. It returns none at the end of the log.
func (r *reader) readAvailable(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	for {
		if r.file != nil {
			n, err := r.file.ReadAt(b, r.offset-r.begin)
			if n > 0 {
				r.last = r.offset
				n, r.stderr = r.sameStream(n)
				r.offset += int64(n)
				return n, nil
			}
			if err != nil && !errors.Is(err, io.EOF) {
				return 0, err
			}
		}
		if more, err := r.openNext(); !more {
			return 0, err
		}
	}
}

// openNext opens the segment that holds the next byte, and reports false if that is open already.
func (r *reader) openNext() (bool, error) {
	all, err := segments(r.dir)
	if err != nil || len(all) == 0 {
		return false, err
	}
	// Find the last segment that begins at or before the offset, or else the oldest one.
	i := len(all) - 1
	for i > 0 && all[i].begin > r.offset {
		i--
	}
	if i < len(all)-1 && all[i].begin+all[i].size() <= r.offset { // The offset is in a gap of lost output, so skip to the next segment.
		i++
	}
	seg := all[i]
	if r.file != nil && seg.begin <= r.begin {
		return false, nil
	}
	file, err := os.Open(seg.path)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil // It has just been deleted, so let the caller try again.
	}
	if err != nil {
		return false, err
	}
	if r.foreground { // The shared lock makes the writer wait for this reader.
		_ = syscall.Flock(int(file.Fd()), syscall.LOCK_SH) // On error the writer does not wait, and lost output shows as a gap.
	}
	if seg.begin > r.offset { // Let LastReadPosition reveal the gap even if the new segment is empty.
		r.last = seg.begin
	}
	r.closeFiles()
	r.stderrRanges, _ = os.Open(seg.stderrRangesPath) // Without this file, everything is standard output.
	r.file = file
	r.begin = seg.begin
	r.offset = max(r.offset, seg.begin) // This skips what was deleted.
	return true, nil
}

// sameStream returns how many of the next n bytes belong to one stream, and whether that is standard error.
func (r *reader) sameStream(n int) (int, bool) {
	info, err := r.stderrRanges.Stat() // It fails if the segment has no such file.
	if err != nil {
		return n, false
	}
	count := int(info.Size() / stderrRangeSize)
	// Find the range of standard error that contains the offset, or else the next one.
	i := sort.Search(count, func(i int) bool { return r.readStderrRange(i).To > r.offset })
	if i == count {
		return n, false
	}
	stderr := r.readStderrRange(i)
	if stderr.From <= r.offset {
		return int(min(int64(n), stderr.To-r.offset)), true
	}
	return int(min(int64(n), stderr.From-r.offset)), false
}

func (r *reader) readStderrRange(i int) stderrRange {
	var b [stderrRangeSize]byte
	if _, err := r.stderrRanges.ReadAt(b[:], int64(i)*stderrRangeSize); err != nil {
		return stderrRange{}
	}
	return stderrRange{int64(binary.LittleEndian.Uint64(b[:8])), int64(binary.LittleEndian.Uint64(b[8:]))}
}

// tail returns the offset of the last lines of a log. It reads backwards, and only as far as it must.
func tail(all []segment, lines int) (at int64, err error) {
	foundEnd := false
	for _, seg := range slices.Backward(all) {
		f, err := os.Open(seg.path)
		if errors.Is(err, fs.ErrNotExist) {
			break // It has just been deleted.
		}
		if err != nil {
			return 0, err
		}
		end, err := f.Seek(0, io.SeekEnd)
		if !foundEnd && end > 0 {
			foundEnd = true
			end-- // A final newline does not begin a line.
		}
		var from int64
		if err == nil {
			from, lines, err = scanBack(f, end, lines)
		}
		_ = f.Close()
		at = seg.begin + from
		if err != nil || lines == 0 {
			return at, err
		}
	}
	return at, nil
}

// scanBack searches backwards from end for the given number of lines. It returns the offset at which they begin, and
// how many are still missing if it reaches the start of the file first.
func scanBack(f io.ReaderAt, end int64, lines int) (from int64, left int, err error) {
	var block [32 << 10]byte
	for end > 0 {
		b := block[:min(end, int64(len(block)))]
		end -= int64(len(b))
		if _, err := f.ReadAt(b, end); err != nil {
			return 0, lines, err
		}
		for i := bytes.LastIndexByte(b, '\n'); i >= 0; i = bytes.LastIndexByte(b[:i], '\n') {
			if lines--; lines == 0 {
				return end + int64(i) + 1, 0, nil
			}
		}
	}
	return 0, lines, nil
}
