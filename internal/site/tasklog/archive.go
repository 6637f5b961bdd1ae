package tasklog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// Archive stores the output of task members that run elsewhere, such as in pods, in the same format as local logs. Its
// size is bounded, because it shares a volume with the journal.
//
// A member is one rank of a task. Each member has a directory, in which its log is a series of segment files.
type Archive struct {
	root  string
	limit int64 // total bytes; one member may use at most a quarter

	mu       sync.Mutex
	open     map[runner.ID]*Recording
	sizes    map[runner.ID]int64 // as of each member's last rotation
	finished []runner.ID         // the oldest first
}

const (
	archiveSegments = 256      // the number of segment files in a full archive
	memberOverhead  = 16 << 10 // bytes that a member's directory and partly filled blocks take
	fileComplete    = "complete"
)

// OpenArchive opens the archive in a directory, which is created with the first recording.
func OpenArchive(root string, limit int64) (*Archive, error) {
	ids, err := runner.IDsIn(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the directory of task output: %w", err)
	}
	a := &Archive{root: root, limit: limit, open: map[runner.ID]*Recording{}, sizes: map[runner.ID]int64{}}
	modTime := map[runner.ID]time.Time{}
	for _, id := range ids {
		if info, err := os.Lstat(a.dir(id)); err == nil {
			a.measure(id)
			a.finished = append(a.finished, id)
			modTime[id] = info.ModTime()
		}
	}
	slices.SortFunc(a.finished, func(x, y runner.ID) int { return cmp.Or(modTime[x].Compare(modTime[y]), cmp.Compare(x.Task, y.Task)) })
	return a, nil
}

// Has reports whether the archive has a recording of a member, and whether that is complete.
func (a *Archive) Has(id runner.ID) (found, complete bool) {
	return exists(a.dir(id)), exists(filepath.Join(a.dir(id), fileComplete))
}

// Recording appends to the output of one member. Writing never fails: what does not fit on the disk is lost.
type Recording struct {
	archive *Archive
	id      runner.ID
	*Writer
	closed chan struct{}
}

// Record begins or continues the output of a member. Only one recording of a member may be open.
func (a *Archive) Record(id runner.ID) (*Recording, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := os.MkdirAll(a.dir(id), 0o700); err != nil {
		return nil, fmt.Errorf("cannot create a directory for the output of member %s: %w", id, err)
	}
	r := &Recording{archive: a, id: id, closed: make(chan struct{})}
	// The member's full segments and its current one add up to a quarter of the archive.
	r.Writer = NewWriter(a.dir(id), a.limit/archiveSegments, archiveSegments/4-1)
	r.offset = a.measure(id)
	a.open[id] = r
	a.finished = slices.DeleteFunc(a.finished, func(x runner.ID) bool { return x == id })
	return r, nil
}

// Stream returns a writer for standard output or standard error.
func (r *Recording) Stream(stderr bool) io.Writer {
	return writerFunc(func(b []byte) {
		if rotated := r.writePaced(b, stderr); rotated {
			r.archive.mu.Lock()
			defer r.archive.mu.Unlock()
			r.archive.trim(r.id)
		}
	})
}

// Offset is the offset of the next byte.
func (r *Recording) Offset() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.offset
}

// StartAt sets the offset of the first byte of an empty recording.
func (r *Recording) StartAt(offset int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.offset = offset
}

// MarkGap records that an unknown amount of output is missing, as a gap of one byte.
func (r *Recording) MarkGap() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.offset++
	r.rotate()
}

// Close ends a recording. Unless complete is set, Record can continue it later, even in another server process.
func (r *Recording) Close(complete bool) {
	r.Writer.Close()
	if complete {
		_ = os.WriteFile(filepath.Join(r.dir, fileComplete), nil, 0o600) // On error, the recording just counts as incomplete.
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
	parts, _ := segments(a.dir(id)) // On error, count no segments: trim could not remove them anyway.
	a.sizes[id] = memberOverhead
	for _, p := range parts {
		if info, err := os.Stat(p.path); err == nil {
			a.sizes[id] += info.Size()
			end = p.begin + info.Size()
		}
		if info, err := os.Stat(p.stderrRangesPath); err == nil {
			a.sizes[id] += info.Size()
		}
	}
	return end
}

// trim keeps the archive within its limit after a member's log has grown. While finished members use more than half of
// the limit, it deletes their logs, oldest first. Then it deletes the oldest segments of the largest logs.
func (a *Archive) trim(grown runner.ID) {
	a.measure(grown)
	for {
		var total, openBytes int64
		largest := grown
		for id, size := range a.sizes { // map order is irrelevant: any of the largest will do
			total += size
			if a.open[id] != nil {
				openBytes += size
			}
			if size > a.sizes[largest] {
				largest = id
			}
		}
		if total <= a.limit {
			return
		}
		if finishedBytes := total - openBytes; finishedBytes > a.limit/2 {
			_ = os.RemoveAll(a.dir(a.finished[0])) // On error, it is counted again after a restart.
			delete(a.sizes, a.finished[0])
			a.finished = a.finished[1:]
			continue
		}
		parts, _ := segments(a.dir(largest))
		// A log always keeps its newest segment.
		if len(parts) < 2 || parts[0].remove() != nil {
			return
		}
		a.measure(largest)
	}
}

// Logs implements runner.LogReader. Following ends when the member's recording is closed.
func (a *Archive) Logs(ctx context.Context, id runner.ID, o runner.LogOptions) (runner.Log, error) {
	if !exists(a.dir(id)) {
		return nil, fmt.Errorf("there is no output of member %s: %w", id, fs.ErrNotExist)
	}
	a.mu.Lock()
	r := a.open[id]
	a.mu.Unlock()
	var more <-chan struct{}
	// The reader calls this function at the end of the log, to wait for more. r is nil if no recording is open.
	return Open(ctx, a.dir(id), o, func(ctx context.Context) error {
		switch {
		case !exists(a.dir(id)):
			return fmt.Errorf("the output of member %s was removed to free disk space", id)
		case r == nil || !o.Follow:
			return io.EOF
		case more == nil: // This is the first wait, so subscribe to new output.
			var stop func()
			more, stop = r.Subscribe()
			context.AfterFunc(ctx, stop)
		}
		select {
		case <-more:
		case <-r.closed:
			r = nil // One more read finds its last output.
		case <-ctx.Done():
		}
		return nil
	})
}

func (a *Archive) dir(id runner.ID) string { return filepath.Join(a.root, id.String()) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
