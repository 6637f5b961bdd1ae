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
// size is bounded by what is free on its volume, which it shares with the journal: see limit.
//
// A member is one rank of a task. Each member has a directory, in which its log is a series of segment files.
type Archive struct {
	root  string
	disk  func() Disk
	share int64 // the bytes that it may keep whatever else is on its volume

	mu       sync.Mutex
	open     map[runner.ID]*Recording
	sizes    map[runner.ID]int64 // as of each member's last rotation
	tenants  map[runner.ID]string
	finished []runner.ID // the oldest first
}

const (
	archiveSegments = 256      // the number of segment files in an archive's share
	archivePace     = 60       // a foreground reader may lag by a quarter of this many segments, which is less than a long log
	memberOverhead  = 16 << 10 // bytes that a member's directory and partly filled blocks take
	fileComplete    = "complete"
	fileTenant      = "tenant"
	fileInputCut    = "input-cut"
	fileMerged      = "merged"
)

// OpenArchive opens the archive in a directory, which is created with the first recording. disk describes its volume.
func OpenArchive(root string, disk func() Disk) (*Archive, error) {
	ids, err := runner.IDsIn(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the directory of task output: %w", err)
	}
	a := &Archive{root: root, disk: disk, share: disk().Size / 4, open: map[runner.ID]*Recording{}, sizes: map[runner.ID]int64{}}
	a.tenants = map[runner.ID]string{}
	modTime := map[runner.ID]time.Time{}
	for _, id := range ids {
		if info, err := os.Lstat(a.dir(id)); err == nil {
			tenant, _ := os.ReadFile(filepath.Join(a.dir(id), fileTenant)) // Those without one count as one tenant's.
			a.tenants[id] = string(tenant)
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
func (a *Archive) Record(id runner.ID, tenant string) (*Recording, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	err := os.MkdirAll(a.dir(id), 0o700)
	if err == nil {
		err = os.WriteFile(filepath.Join(a.dir(id), fileTenant), []byte(tenant), 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot create a directory for the output of member %s: %w", id, err)
	}
	r := &Recording{archive: a, id: id, closed: make(chan struct{})}
	r.Writer = newWriter(a.dir(id), min(a.share/archiveSegments, SegmentMiB<<20), archivePace)
	a.tenants[id] = tenant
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
			r.archive.measure(r.id)
			r.archive.trim()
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

// MarkMerged records that standard output continues from a source that also has standard error. See runner.MergeReporter.
func (r *Recording) MarkMerged() {
	_ = os.WriteFile(filepath.Join(r.dir, fileMerged), nil, 0o600) // A disk without room for it also leaves a gap in the output.
}

// MarkInputCut records that a broken connection has closed the member's standard input.
func (r *Recording) MarkInputCut() {
	_ = os.WriteFile(filepath.Join(r.dir, fileInputCut), nil, 0o600) // A disk without room for it also leaves a gap in the output.
}

// InputWasCut reports whether MarkInputCut was called for a member, by this server or an earlier one.
func (a *Archive) InputWasCut(id runner.ID) bool {
	return exists(filepath.Join(a.dir(id), fileInputCut))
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
	a.measure(r.id)
	a.trim()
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

// limit returns how large the archive may be. Beyond its share, it must leave the volume's reserve free, and room for a
// second copy of itself, which a backup or a restore writes.
func (a *Archive) limit() int64 {
	var used int64
	for _, size := range a.sizes { // map order is irrelevant: a sum
		used += size
	}
	d := a.disk()
	return max(a.share, used/2+(d.Free-d.Reserve())/2)
}

// Trim gives back the room that other files on the volume have come to need.
func (a *Archive) Trim() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.trim()
}

// trim keeps the archive within its limit. It takes from the tenant that has the most: first the middle of its longest log,
// if that is long, and then its oldest finished logs.
func (a *Archive) trim() {
	for limit := a.limit(); ; { // Some file systems report freed space late, so it is read once.
		var total int64
		byTenant, tenant := map[string]int64{}, ""
		for id, size := range a.sizes { // map order is irrelevant: any of the largest will do
			total += size
			if byTenant[a.tenants[id]] += size; byTenant[a.tenants[id]] > byTenant[tenant] {
				tenant = a.tenants[id]
			}
		}
		if total <= limit || !a.takeFrom(tenant) {
			return
		}
	}
}

// takeFrom deletes some of a tenant's output, and reports whether it could.
func (a *Archive) takeFrom(tenant string) bool {
	var longest runner.ID
	var longestSize, finishedBytes, openBytes int64
	for id, size := range a.sizes { // map order is irrelevant: any of the largest will do
		if a.tenants[id] != tenant {
			continue
		}
		if size > longestSize {
			longest, longestSize = id, size
		}
		if a.open[id] == nil {
			finishedBytes += size
		} else {
			openBytes += size
		}
	}
	parts, _ := segments(a.dir(longest))
	hasMiddle := len(parts) > 2
	oldest := slices.IndexFunc(a.finished, func(id runner.ID) bool { return a.tenants[id] == tenant })
	switch {
	case hasMiddle && (longestSize > a.share/16 || openBytes > finishedBytes):
		defer a.measure(longest)
		return parts[1].remove() == nil
	case oldest >= 0:
		_ = a.remove(a.finished[oldest]) // On error, it is counted again after a restart.
		return true
	}
	return false
}

// Remove deletes the output of a member that has ended.
func (a *Archive) Remove(id runner.ID) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.remove(id)
}

func (a *Archive) remove(id runner.ID) error {
	delete(a.sizes, id)
	delete(a.tenants, id)
	a.finished = slices.DeleteFunc(a.finished, func(x runner.ID) bool { return x == id })
	return os.RemoveAll(a.dir(id))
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
