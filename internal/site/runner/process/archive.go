package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// Archive stores the output of members that run elsewhere, such as in pods, in the files that a
// shim would write. Its size is bounded, because it shares a volume with the journal.
type Archive struct {
	root  string
	limit int64 // bytes in all; a member keeps at most a quarter

	mu       sync.Mutex
	open     map[runner.ID]*Recording
	sizes    map[runner.ID]int64 // as of each member's last rotation
	finished []runner.ID         // the oldest first
}

const (
	archiveParts = 256      // files of which a full archive consists
	memberCost   = 16 << 10 // bytes that a member's directory and partly filled blocks take
	fileComplete = "complete"
)

// OpenArchive opens the archive in a directory, which is created with the first recording.
func OpenArchive(root string, limit int64) (*Archive, error) {
	entries, err := os.ReadDir(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the directory of task output: %w", err)
	}
	a := &Archive{root: root, limit: limit, open: map[runner.ID]*Recording{}, sizes: map[runner.ID]int64{}}
	changed := map[runner.ID]time.Time{}
	for _, e := range entries {
		id, ok := ParseID(e.Name())
		if info, err := e.Info(); ok && err == nil {
			a.measure(id)
			a.finished, changed[id] = append(a.finished, id), info.ModTime()
		}
	}
	slices.SortFunc(a.finished, func(x, y runner.ID) int { return cmp.Or(changed[x].Compare(changed[y]), cmp.Compare(x.Task, y.Task)) })
	return a, nil
}

// Has reports whether the archive has a recording of a member, and whether that is complete.
func (a *Archive) Has(id runner.ID) (exists, complete bool) {
	f := DirOf(a.root, id)
	return f.Has("."), f.Has(fileComplete)
}

// Recording appends to the output of one member. Writing never fails: what does not fit on the disk is lost.
type Recording struct {
	archive *Archive
	id      runner.ID
	out     *Writer
	closed  chan struct{}
}

// Record begins or continues the output of a member. Only one recording of a member may be open.
func (a *Archive) Record(id runner.ID) (*Recording, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f := DirOf(a.root, id)
	if err := os.MkdirAll(string(f), 0o700); err != nil {
		return nil, fmt.Errorf("cannot create a directory for the output of member %s: %w", id, err)
	}
	r := &Recording{archive: a, id: id, closed: make(chan struct{})}
	r.out = &Writer{dir: f, size: a.limit / archiveParts, keep: archiveParts/4 - 1, offset: a.measure(id)}
	a.open[id] = r
	a.finished = slices.DeleteFunc(a.finished, func(x runner.ID) bool { return x == id })
	return r, nil
}

// Stream returns a writer for standard output or standard error.
func (r *Recording) Stream(stderr bool) io.Writer {
	write := r.out.Stream(stderr)
	return writer(func(b []byte) (int, error) {
		r.out.mu.Lock()
		rotates := r.out.offset-r.out.begin >= r.out.size
		r.out.mu.Unlock()
		n, err := write(b)
		if rotates {
			r.archive.mu.Lock()
			defer r.archive.mu.Unlock()
			r.archive.trim(r.id)
		}
		return n, err
	})
}

// Offset is the offset of the next byte.
func (r *Recording) Offset() int64 {
	r.out.mu.Lock()
	defer r.out.mu.Unlock()
	return r.out.offset
}

// StartAt sets the offset of the first byte of an empty recording.
func (r *Recording) StartAt(offset int64) {
	r.out.mu.Lock()
	defer r.out.mu.Unlock()
	r.out.offset = offset
}

// Close ends a recording. One that is not complete can be continued, also by another server.
func (r *Recording) Close(complete bool) {
	r.out.mu.Lock()
	r.out.Close()
	r.out.mu.Unlock()
	if complete {
		_ = os.WriteFile(r.out.dir.Path(fileComplete), nil, 0o600) // without it, the recording is checked once more
	}
	a := r.archive
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.open, r.id)
	a.finished = append(a.finished, r.id)
	a.trim(r.id)
	close(r.closed)
}

// measure updates the size of a member, and returns the offset of the end of its output.
func (a *Archive) measure(id runner.ID) (end int64) {
	parts, _ := DirOf(a.root, id).parts() // what cannot be listed cannot be removed either
	a.sizes[id] = memberCost
	for _, p := range parts {
		if info, err := os.Stat(p.path); err == nil {
			a.sizes[id] += info.Size()
			end = p.begin + info.Size()
		}
		if info, err := os.Stat(p.marks); err == nil {
			a.sizes[id] += info.Size()
		}
	}
	return end
}

// trim keeps the archive within its limit after a member has grown. The oldest finished members go
// first, while those take more than half. Then the largest members lose their oldest output.
func (a *Archive) trim(grown runner.ID) {
	a.measure(grown)
	for {
		var total, ofOpen int64
		largest := grown
		for id, size := range a.sizes { // order: any of the largest will do
			total += size
			if a.open[id] != nil {
				ofOpen += size
			}
			if size > a.sizes[largest] {
				largest = id
			}
		}
		if total <= a.limit {
			return
		}
		if total-ofOpen > a.limit/2 {
			_ = os.RemoveAll(string(DirOf(a.root, a.finished[0]))) // the next server tries again
			delete(a.sizes, a.finished[0])
			a.finished = a.finished[1:]
			continue
		}
		parts, _ := DirOf(a.root, largest).parts()
		if len(parts) < 2 || errors.Join(os.Remove(parts[0].path), os.Remove(parts[0].marks)) != nil {
			return
		}
		a.measure(largest)
	}
}

// Logs implements runner.LogReader. Following ends when the member's recording is closed.
func (a *Archive) Logs(ctx context.Context, id runner.ID, o runner.LogOptions) (runner.Log, error) {
	f := DirOf(a.root, id)
	if !f.Has(".") {
		return nil, fmt.Errorf("there is no output of member %s: %w", id, fs.ErrNotExist)
	}
	parts, err := f.parts()
	if err != nil {
		return nil, err
	}
	files := &Reader{id: id, dir: f, offset: o.From}
	if o.Tail > 0 {
		if files.offset, err = tail(parts, o.Tail); err != nil {
			return nil, err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if o.Last > 0 {
		files.offset = max(files.offset, a.measure(id)-o.Last)
	}
	files.ctx, files.cancel = context.WithCancel(ctx)
	l := &archiveReader{Reader: files}
	if r := a.open[id]; r != nil && o.Follow {
		var stop func()
		l.closed = r.closed
		l.more, stop = r.out.Subscribe()
		context.AfterFunc(files.ctx, stop)
	}
	return l, nil
}

// archiveReader reads a member's files, and waits at their end while a recording adds to them.
type archiveReader struct {
	*Reader
	more   <-chan struct{} // nil: nothing is awaited
	closed <-chan struct{}
}

// Read implements io.Reader.
func (l *archiveReader) Read(b []byte) (int, error) {
	for {
		n, err := l.Reader.Read(b)
		switch {
		case !errors.Is(err, io.EOF):
			return n, err
		case !l.dir.Has("."):
			return 0, fmt.Errorf("the output of member %s was removed to free disk space", l.id)
		case l.more == nil:
			return 0, io.EOF
		}
		select {
		case <-l.more:
		case <-l.closed:
			l.more = nil
		case <-l.ctx.Done():
		}
	}
}
