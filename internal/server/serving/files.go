package serving

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/models/resolve"
)

// fileRead is a background read of a model's files.
type fileRead struct {
	read func() resolve.Files // kept so that refresh can repeat the read

	began time.Time
	done  chan struct{}
	files resolve.Files // once it is done
}

// result returns the files without waiting.
func (r *fileRead) result() resolve.Files {
	select {
	case <-r.done:
		return r.files
	default:
		return resolve.Files{Err: resolve.ErrReading, Done: r.done}
	}
}

// fileReader reads and caches file metadata in the background, so that a hung mount blocks only the models on it.
type fileReader struct {
	onDone func() // called after each read

	slots chan struct{} // semaphore for concurrent reads

	mu    sync.Mutex
	reads map[string]*fileRead // by readKey
}

// newFileReader limits concurrent reads, because parsing a damaged header can use 200 MiB of memory.
func newFileReader(onDone func()) *fileReader {
	return &fileReader{onDone: onDone, reads: map[string]*fileRead{}, slots: make(chan struct{}, 4)}
}

// get returns the cached read for a key, and starts one if there is none.
func (f *fileReader) get(key string, read func() resolve.Files) *fileRead {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reads[key] == nil {
		f.reads[key] = f.start(key, read)
	}
	return f.reads[key]
}

// start runs read in the background. The caller adds the result to the cache. If the read times out, its own entry is
// removed, so that the next get starts another read.
func (f *fileReader) start(key string, read func() resolve.Files) *fileRead {
	r := &fileRead{read: read, began: time.Now(), done: make(chan struct{})}
	go func() {
		f.slots <- struct{}{}
		releaseSlot := sync.OnceFunc(func() { <-f.slots })
		defer releaseSlot()
		defer time.AfterFunc(time.Second, releaseSlot).Stop() // A hung read gives up its slot after a second.
		r.files = read()
		if r.files.IsPending() { // Timeouts are not cached.
			f.mu.Lock()
			if f.reads[key] == r { // A refresh leaves the old entry in place.
				delete(f.reads, key)
			}
			f.mu.Unlock()
		}
		close(r.done)
		f.onDone()
	}()
	return r
}

// refresh repeats the read of a key, if there is one, and reports whether that ended in time. The old entry is served
// meanwhile.
func (f *fileReader) refresh(key string) bool {
	old := f.current(key)
	if old == nil {
		return true
	}
	r := f.start(key, old.read)
	<-r.done
	f.mu.Lock()
	defer f.mu.Unlock()
	if !r.files.IsPending() {
		f.reads[key] = r
	}
	return !r.files.IsPending()
}

func (f *fileReader) current(key string) *fileRead {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reads[key]
}

// usedRead is a read from which a model was resolved.
type usedRead struct {
	key        string
	read       *fileRead
	wasPending bool
}

// isOutdated reports whether a newer read has replaced the one that was used, or that one has ended since.
func (f *fileReader) isOutdated(used usedRead) bool {
	return f.current(used.key) != used.read || used.wasPending && !used.read.result().IsPending()
}

// keepOnly evicts the reads of other keys. Recent ones stay, because their models may still be in validation.
func (f *fileReader) keepOnly(keys map[string]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	recent := time.Now().Add(-2 * filesTimeout)
	maps.DeleteFunc(f.reads, func(key string, r *fileRead) bool { return r.began.Before(recent) && !keys[key] })
}

// awaitRead reports whether a read that was pending has ended before ctx was done.
func awaitRead(ctx context.Context, f resolve.Files) bool {
	if f.Done == nil {
		return true
	}
	select {
	case <-f.Done:
		return true
	case <-ctx.Done():
		return false
	}
}
