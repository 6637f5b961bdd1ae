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

// files is the metadata of a model's or an adapter's files.
type files struct {
	inspect.Files
	err error // modelfile.ErrNotLocal if they are not on this machine, and errReading until they have been read
}

var errReading = inspect.ErrTimeout

// fault returns the error, unless the files are only not downloaded or not read yet.
func (f files) fault() error {
	if errors.Is(f.err, modelfile.ErrNotLocal) || errors.Is(f.err, errReading) {
		return nil
	}
	return f.err
}

// fileRead is a background read of a model's files.
type fileRead struct {
	read func() files

	began time.Time
	done  chan struct{}
	files files // once it is done
}

// result returns the files without waiting.
func (r *fileRead) result() files {
	select {
	case <-r.done:
		return r.files
	default:
		return files{err: errReading}
	}
}

// wait reports whether the reading ended before ctx.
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
	ended func() // is called after each reading

	slots chan struct{}

	mu  sync.Mutex
	all map[string]*fileRead // by name and revision
}

// newFileReader reads only a few models at a time, because damaged headers can take 200 MiB.
func newFileReader(ended func()) *fileReader {
	return &fileReader{ended: ended, all: map[string]*fileRead{}, slots: make(chan struct{}, 4)}
}

// get returns the reading of a key, and starts it if there is none.
func (c *fileReader) get(key string, read func() files) *fileRead {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.all[key] == nil {
		c.all[key] = c.start(key, read)
	}
	return c.all[key]
}

func (c *fileReader) start(key string, read func() files) *fileRead {
	r := &fileRead{read: read, began: time.Now(), done: make(chan struct{})}
	go func() {
		c.slots <- struct{}{}
		free := sync.OnceFunc(func() { <-c.slots })
		defer free()
		defer time.AfterFunc(time.Second, free).Stop() // One that hangs must not delay the others.
		r.files = read()
		if errors.Is(r.files.err, errReading) { // Timeouts are not cached.
			c.mu.Lock()
			delete(c.all, key)
			c.mu.Unlock()
		}
		close(r.done)
		c.ended()
	}()
	return r
}

// refresh refreshes a cache entry, and blocks until that is done. The old entry is served meanwhile.
func (c *fileReader) refresh(key string, old *fileRead) {
	r := c.start(key, old.read)
	<-r.done
	c.mu.Lock()
	defer c.mu.Unlock()
	if !errors.Is(r.files.err, errReading) {
		c.all[key] = r
	}
}

func (c *fileReader) current(key string) *fileRead {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.all[key]
}

// keepOnly evicts unused entries. Recent ones stay, because their models may still be in validation.
func (c *fileReader) keepOnly(inUse func(name, key string) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	recent := time.Now().Add(-2 * filesTimeout)
	maps.DeleteFunc(c.all, func(key string, r *fileRead) bool {
		name, _, _ := strings.Cut(key, "\x00")
		return r.began.Before(recent) && !inUse(name, key)
	})
}
