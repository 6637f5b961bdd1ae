package worker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
)

// An engine whose weights rest on disk sleeps without a copy of them, and reads its files again to wake. Those must be
// the files that it started with, because it keeps their configuration, tokenizer and prefix cache.

var (
	errFilesChanged = errors.New("its weights changed or vanished on disk, so it must start again")
	errReload       = errors.New("the engine did not reload its weights")
)

// readAheadChunk is the number of bytes read between two checks for holes and cancellation.
const readAheadChunk = 16 << 20

// readAhead returns the weight files of an engine, by path, and their size. If they fit in cacheMiB, it reads them into
// the page cache. On a network file system, reading them takes most of the start time.
func readAhead(ctx context.Context, e protocol.Engine, cacheMiB int64) (files map[string]os.FileInfo, mib int64) {
	user, env, err := resolveUser(e)
	if err != nil {
		return nil, 0
	}
	files = map[string]os.FileInfo{}
	people.As(user, func() error { //nolint:errcheck // The engine's start reports it.
		kind, _ := engine.Find(e.Kind) // The start reports an unknown one.
		command, env := kind.Unwrap(e.Command, append(env, e.Env...))
		o := kind.Options(e.Command, e.Env)
		if o.CanRestOnDisk { // An adapter's files must not pass for the model's.
			command = []string{"", o.Source, filepath.Join(e.Dir, o.Source)}
		}
		names, bytes := engine.Weights(command, env), int64(0)
		for _, name := range names {
			if info, err := os.Stat(name); err == nil {
				files[name] = info
				bytes += info.Size()
			}
		}
		mib = bytes >> 20
		tooLarge := mib > cacheMiB // The first file would be evicted before the last is read.
		if tooLarge || o.FastLoader.BypassesPageCache() {
			return nil
		}
		for _, name := range names {
			readIntoCache(ctx, name)
		}
		return nil
	})
	return files, mib
}

// readIntoCache reads a file, and returns the bytes read. It skips holes, which need no disk, and whose zeros would
// evict other files. The engine reports unreadable files.
func readIntoCache(ctx context.Context, name string) (read int64) {
	f, err := os.Open(name)
	if err != nil {
		return 0
	}
	defer f.Close()
	for offset := int64(0); err == nil && ctx.Err() == nil; offset += readAheadChunk {
		// ENXIO means that no data follows. A file system that cannot find holes has the whole file read.
		switch data, err := f.Seek(offset, unix.SEEK_DATA); {
		case err == nil:
			offset = data
		case errors.Is(err, unix.ENXIO):
			return read
		}
		var n int64
		n, err = io.CopyN(io.Discard, f, readAheadChunk)
		read += n
	}
	return read
}

// weightFiles remembers the files that an engine loaded. Any goroutine may use it.
type weightFiles struct {
	spec   protocol.Engine
	loaded atomic.Pointer[map[string]os.FileInfo] // as they were first seen
	intact atomic.Bool                            // at the last check
}

// check returns an error unless the files are as they were first seen. Those on a hung mount count as vanished.
func (f *weightFiles) check() error {
	seen := make(chan map[string]os.FileInfo, 1)
	go func() {
		files, _ := readAhead(context.Background(), f.spec, -1)
		seen <- files
	}()
	var files map[string]os.FileInfo
	select {
	case files = <-seen:
	case <-time.After(probeTimeout):
	}
	intact := len(files) > 0 && (f.loaded.CompareAndSwap(nil, &files) || maps.EqualFunc(*f.loaded.Load(), files, func(a, b os.FileInfo) bool {
		return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
	}))
	f.intact.Store(intact)
	if intact {
		return nil
	}
	return errFilesChanged
}

// canRestOnDisk reports whether a ready engine could reload its weights, and the result could be checked.
func (w *worker) canRestOnDisk(r *replica) bool {
	return r.abilities.CanRestOnDisk && r.files.intact.Load() && !r.answer.IsZero() &&
		w.maySleep(r.lastWanted) && !r.lastWanted.NoDisk && w.historyOf(r.spec).cannotRestOnDisk == "" && !w.o.FakeGPUs
}

// diskWaker returns the function that wakes a sleeping replica with weights from disk: those at a path, or for "" its
// own. The KV cache wakes last, because a reload needs spare GPU memory. Until then the engine runs no request.
func (w *worker) diskWaker(r *replica, weights string) func(context.Context) error {
	p, abilities, files, gpus, trial := r.process, r.abilities, r.files, w.locksOf(r), r.triedLoader
	reload := func(ctx context.Context) error {
		if trial != "" {
			return p.kind.TryLoader(ctx, p.client, trial)
		}
		return p.kind.Reload(ctx, p.client, weights)
	}
	return func(ctx context.Context) error {
		allocate := func(wake engine.Switch) error {
			if err := files.check(); err != nil { // They may also change while they are read.
				return err
			}
			for _, gpu := range gpus {
				gpu.Lock()
				defer gpu.Unlock() //nolint:gocritic // All stay locked until the call ends.
			}
			return wake(ctx, p.client, abilities)
		}
		if err := allocate(p.kind.WakeWeights); err != nil {
			return err
		}
		if err := reload(ctx); err != nil {
			return cmp.Or(files.check(), fmt.Errorf("%w: %w", errReload, err))
		}
		return allocate(p.kind.Wake)
	}
}

// locksOf returns a lock for each of a replica's GPUs. vLLM fails a sleep during which its GPU's free memory falls. The
// scheduler keeps sleeps apart from ordinary wakes, but a reload is too long for that. So sleeps share these locks, and
// a reload takes them while it allocates.
func (w *worker) locksOf(r *replica) (locks []*sync.RWMutex) {
	for _, d := range selectDevices(w.lastSample.devices, r.spec.Placement) {
		w.gpuLocks[d.ID] = cmp.Or(w.gpuLocks[d.ID], new(sync.RWMutex))
		locks = append(locks, w.gpuLocks[d.ID])
	}
	return locks
}
