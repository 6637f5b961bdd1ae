package serving

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// fileMetadata is the metadata of a model's or an adapter's files.
type fileMetadata struct {
	inspect.Files
	err error // modelfile.ErrNotLocal if they are not on this machine, and errReading until they have been read
}

// errReading means that there is no result yet: the read is still running, or it timed out and will be repeated.
var errReading = inspect.ErrTimeout

// fatalErr returns the read error, or nil if the files merely have not been downloaded or read yet.
func (f fileMetadata) fatalErr() error {
	if errors.Is(f.err, modelfile.ErrNotLocal) || errors.Is(f.err, errReading) {
		return nil
	}
	return f.err
}

// fileRead is a background read of a model's files.
type fileRead struct {
	read func() fileMetadata // kept so that refresh can repeat the read

	began time.Time
	done  chan struct{}
	files fileMetadata // once it is done
}

// result returns the files without waiting.
func (r *fileRead) result() fileMetadata {
	select {
	case <-r.done:
		return r.files
	default:
		return fileMetadata{err: errReading}
	}
}

// wait reports whether the read finished before ctx was done.
func (r *fileRead) wait(ctx context.Context) bool {
	select {
	case <-r.done:
		return true
	case <-ctx.Done():
		return false
	}
}

// fileReader reads and caches file metadata in the background, so that a hung mount blocks only the models on it.
type fileReader struct {
	onDone func() // called after each read

	slots chan struct{} // semaphore for concurrent reads

	mu    sync.Mutex
	reads map[string]*fileRead // keyed by the model's name, a NUL byte, and its revision and user
}

// newFileReader limits concurrent reads, because parsing a damaged header can use 200 MiB of memory.
func newFileReader(onDone func()) *fileReader {
	return &fileReader{onDone: onDone, reads: map[string]*fileRead{}, slots: make(chan struct{}, 4)}
}

// get returns the cached read for a key, and starts one if there is none.
func (f *fileReader) get(key string, read func() fileMetadata) *fileRead {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reads[key] == nil {
		f.reads[key] = f.start(key, read)
	}
	return f.reads[key]
}

// start runs read in the background. The caller adds the result to the cache. If the read times out, its own entry is
// removed, so that the next get starts another read.
func (f *fileReader) start(key string, read func() fileMetadata) *fileRead {
	r := &fileRead{read: read, began: time.Now(), done: make(chan struct{})}
	go func() {
		f.slots <- struct{}{}
		releaseSlot := sync.OnceFunc(func() { <-f.slots })
		defer releaseSlot()
		defer time.AfterFunc(time.Second, releaseSlot).Stop() // A hung read gives up its slot after a second.
		r.files = read()
		if errors.Is(r.files.err, errReading) { // Timeouts are not cached.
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

// refresh reads the files again, and blocks until that is done. The old entry is served meanwhile.
func (f *fileReader) refresh(key string, old *fileRead) {
	r := f.start(key, old.read)
	<-r.done
	f.mu.Lock()
	defer f.mu.Unlock()
	if !errors.Is(r.files.err, errReading) {
		f.reads[key] = r
	}
}

func (f *fileReader) current(key string) *fileRead {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reads[key]
}

// keepOnly evicts unused entries. Recent ones stay, because their models may still be in validation.
func (f *fileReader) keepOnly(inUse func(name, key string) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	recent := time.Now().Add(-2 * filesTimeout)
	maps.DeleteFunc(f.reads, func(key string, r *fileRead) bool {
		name, _, _ := strings.Cut(key, "\x00")
		return r.began.Before(recent) && !inUse(name, key)
	})
}
