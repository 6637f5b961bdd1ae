package process

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// Logs implements runner.LogReader: the files of the member's output one after another, as far
// as they are kept, and then what comes.
func (r *Runner) Logs(ctx context.Context, id runner.ID, o runner.LogOptions) (runner.Log, error) {
	f := DirOf(r.root, id)
	all, err := f.parts()
	if err != nil {
		return nil, err
	}
	if len(all) == 0 {
		_, known, err := r.status(id)
		switch {
		case err != nil:
			return nil, err
		case !known && !f.Has(FileStarted):
			return nil, fmt.Errorf("there is no output of member %s: %w", id, fs.ErrNotExist)
		}
	}
	l := &Reader{r: r, id: id, dir: f, offset: o.From, follow: o.Follow}
	if o.Tail > 0 {
		if l.offset, err = tail(all, o.Tail); err != nil {
			return nil, err
		}
	}
	if o.Last > 0 && len(all) > 0 {
		if info, err := os.Stat(all[len(all)-1].path); err == nil {
			l.offset = max(l.offset, all[len(all)-1].begin+info.Size()-o.Last)
		}
	}
	l.ctx, l.cancel = context.WithCancel(ctx)
	return l, nil
}

// Reader reads output from a byte on. It is for one goroutine, but Close.
type Reader struct {
	ctx    context.Context //nolint:containedctx // of the reader's life
	cancel context.CancelFunc
	r      *Runner
	id     runner.ID
	dir    Dir
	follow bool
	ended  bool // the member had, before the last look
	news   *subscription

	offset int64 // of the byte that comes next
	file   *os.File
	marks  *os.File // nil where none are kept
	begin  int64    // of file

	last   int64 // where the bytes read last stand
	stderr bool  // and what they are
}

// Last implements runner.Log.
func (l *Reader) Last() (at int64, stderr bool) { return l.last, l.stderr }

// Close ends a follow.
func (l *Reader) Close() error {
	l.cancel()
	return nil
}

// Read implements io.Reader.
func (l *Reader) Read(b []byte) (int, error) {
	for len(b) > 0 {
		if err := l.ctx.Err(); err != nil {
			l.closeFiles()
			return 0, err
		}
		n, err := l.readAvailable(b)
		if n > 0 || err != nil {
			return n, err
		}
		if !l.follow || l.ended {
			l.closeFiles()
			return 0, io.EOF
		}
		if err := l.wait(); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

func (l *Reader) closeFiles() {
	if l.file != nil {
		l.file.Close() //nolint:errcheck // only read
	}
	if l.marks != nil {
		l.marks.Close() //nolint:errcheck // only read
	}
	if l.news != nil {
		l.news.close()
	}
	l.file, l.marks, l.news = nil, nil, nil
}

// wait returns when there may be more, or the member has ended.
func (l *Reader) wait() error {
	if l.news == nil { // what came before it listens is found by the look that follows
		l.news = l.r.subscribe(l.ctx, l.dir, OpFollow)
	} else if err := l.news.wait(); err != nil {
		return err
	}
	st, known, err := l.r.status(l.id) // before the next look: what it said before its end is in the files then
	l.ended = err == nil && (!known || st.State == runner.Exited)
	return nil
}

// readAvailable reads what is there: bytes of one stream, none at the end.
func (l *Reader) readAvailable(b []byte) (int, error) {
	for {
		if l.file != nil {
			n, err := l.file.ReadAt(b, l.offset-l.begin)
			if n > 0 {
				l.last = l.offset
				n, l.stderr = l.sameStream(n)
				l.offset += int64(n)
				return n, nil
			}
			if err != nil && !errors.Is(err, io.EOF) {
				return 0, err
			}
		}
		if more, err := l.openNext(); !more {
			return 0, err
		}
	}
}

// openNext opens the file in which the next byte is, when that is another one.
func (l *Reader) openNext() (bool, error) {
	all, err := l.dir.parts()
	if err != nil || len(all) == 0 {
		return false, err
	}
	l.alignFormat1(all)
	i := len(all) - 1
	for i > 0 && all[i].begin > l.offset {
		i--
	}
	p := all[i]
	if l.file != nil && p.begin <= l.begin {
		return false, nil
	}
	file, err := os.Open(p.path)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil // dropped just now
	}
	if err != nil {
		return false, err
	}
	if l.file != nil {
		l.file.Close() //nolint:errcheck // only read
	}
	if l.marks != nil {
		l.marks.Close() //nolint:errcheck // only read
	}
	l.marks, _ = os.Open(p.marks)                                     // without it all is standard output
	l.file, l.begin, l.offset = file, p.begin, max(l.offset, p.begin) // what is not kept any more is passed over
	return true, nil
}

// sameStream says how many of the next bytes are of one stream, and whether that is standard error.
func (l *Reader) sameStream(n int) (int, bool) {
	if l.marks == nil {
		return n, false
	}
	info, err := l.marks.Stat()
	if err != nil {
		return n, false
	}
	count := int(info.Size() / markSize)
	read := func(i int) (m mark) {
		var b [markSize]byte
		if _, err := l.marks.ReadAt(b[:], int64(i)*markSize); err != nil {
			return mark{}
		}
		return mark{int64(binary.LittleEndian.Uint64(b[:8])), int64(binary.LittleEndian.Uint64(b[8:]))}
	}
	// The first mark that ends behind the next byte.
	low, high := 0, count
	for low < high {
		if mid := (low + high) / 2; read(mid).To > l.offset {
			high = mid
		} else {
			low = mid + 1
		}
	}
	if low == count {
		return n, false
	}
	m := read(low)
	if m.From <= l.offset {
		return int(min(int64(n), m.To-l.offset)), true
	}
	return int(min(int64(n), m.From-l.offset)), false
}

// tail says where the last lines of the files taken together begin. That is looked for from
// the end.
func tail(all []segment, lines int) (at int64, err error) {
	text := false
	for _, p := range slices.Backward(all) {
		f, err := os.Open(p.path)
		if errors.Is(err, fs.ErrNotExist) {
			break // dropped just now
		}
		if err != nil {
			return 0, err
		}
		end, err := f.Seek(0, io.SeekEnd)
		if !text && end > 0 {
			text = true
			end-- // a newline at the very end begins no line
		}
		var from int64
		if err == nil {
			from, lines, err = scanBack(f, end, lines)
		}
		f.Close() //nolint:errcheck // only read
		if at = p.begin + from; err != nil || lines == 0 {
			return at, err
		}
	}
	return at, nil
}

// scanBack finds where the last lines before an end begin, and how many are in older files.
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
