// Package tokentotals counts model requests and tokens, by tenant, key and model. Each request enters by Totals.Add, and
// usageOf alone says what it counts for. There are two sums: AllTime, and one for each day.
//
// The days are folded from the request log in the background, so no request waits for them, and a kill loses nothing
// that was logged. Each UTC day has a file, which records the parts of the log that it contains. Folding a line again
// therefore changes nothing, after a crash or a restore alike. An index records where to go on, and what is missing.
//
// No day stays in memory, and servers that share a directory take turns by a lock. A query reads one file for each
// day, and the log only for a day that it covers in part.
package tokentotals

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

const (
	foldEvery = 10 * time.Second
	lockWait  = 2 * time.Second // Another server may hang with the lock.
)

// Totals are the totals of a data directory. They are safe for concurrent use.
type Totals struct {
	// TenantCreated returns when the present tenant of a name was created, or the zero time. Set it before any other use.
	TenantCreated func(name string) time.Time

	// AllTime is not stored, unless it is replaced before any other use.
	AllTime *AllTime

	requests *audit.Log
	dir      string
	log      *slog.Logger
	start    atomic.Pointer[start] // until it is in the index

	mu      sync.Mutex
	failed  bool                 // the last update failed
	removed map[string]time.Time // tenants whose removal is not in the index yet
}

// start is the state in which a server began to serve.
type start struct {
	at      time.Time
	term    uint64
	allTime volume
	sizes   map[string]int64 // of the log's segments
	dropped gap              // the entries that an earlier server could not log
}

// New returns the totals that lie beside a request log. It reads nothing. Without a log, the days stay empty.
func New(requests *audit.Log) *Totals {
	t := &Totals{AllTime: ReadAllTime("", nil), requests: requests, removed: map[string]time.Time{}}
	if requests != nil {
		t.dir = filepath.Join(filepath.Dir(requests.Dir()), datadir.DailyUsage)
		t.log = requests.Logger()
	}
	return t
}

// Succeed continues the sum of all time of an earlier term, whose last requests may still be open. Call it before t is used.
func (t *Totals) Succeed(previous *Totals) {
	t.AllTime = previous.AllTime
	t.AllTime.refresh()
}

// Begin must be called before the server takes requests. The usage of all time shows whether requests left the log
// before they were folded. term numbers the leaders of a shared journal, and is otherwise 0.
func (t *Totals) Begin(term uint64) {
	s := &start{at: time.Now(), term: term, sizes: map[string]int64{}}
	for _, u := range t.AllTime.ByKey() {
		s.allTime.Requests += u.Requests
		s.allTime.Tokens += u.Prompt + u.Answer
	}
	s.dropped.From, s.dropped.To = t.requests.Dropped()
	segments, _ := t.requests.Segments() // The next update reports a log that cannot be read.
	defer segments.Close()
	for _, segment := range segments {
		s.sizes[segment.ID] = segment.Size
	}
	t.start.Store(s)
}

// Add counts and logs a request that has ended or was refused.
func (t *Totals) Add(r apitype.ModelRequest) {
	if u := usageOf(r); u.Requests > 0 {
		t.AllTime.add(u)
	}
	if t.requests != nil {
		t.requests.Add(r)
	}
}

// Run folds the log, and takes in what other servers have counted, until ctx ends.
func (t *Totals) Run(ctx context.Context) {
	for tick := time.Tick(foldEvery); ctx.Err() == nil; {
		t.AllTime.refresh()
		t.Fold()
		select {
		case <-tick:
		case <-ctx.Done():
		}
	}
}

// Save stores all that has been counted.
func (t *Totals) Save() {
	t.AllTime.flush()
	t.Fold()
}

// Fold adds the log's new lines to the totals. A failure is logged, and the next call tries again.
func (t *Totals) Fold() { _, _ = t.update(nil) }

// ForgetTenant moves a removed tenant's usage to the name "TENANT (removed)", so that a new tenant of the same name
// does not see it.
func (t *Totals) ForgetTenant(name string) {
	t.AllTime.forgetTenant(name)
	t.mu.Lock()
	t.removed[name] = time.Now().Truncate(time.Millisecond).Add(time.Millisecond) // The log has milliseconds.
	t.mu.Unlock()
	t.Fold()
}

// RemovedAt returns when a tenant of this name was last removed, or the zero time.
func (t *Totals) RemovedAt(name string) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return cmp.Or(t.removed[name], t.storedIndex().Removed[name])
}

// update folds the log, and then calls also, unless that is nil. It returns the index even if it fails.
func (t *Totals) update(also func(*folder) error) (*index, error) {
	if t.requests == nil {
		return newIndex(), nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	ix, err := t.lockAndFold(also)
	if err != nil && !t.failed {
		t.log.Error("cannot update the daily totals of model usage; trying again", "dir", t.dir, "err", err)
	}
	t.failed = err != nil
	if err != nil {
		ix = t.storedIndex()
		maps.Copy(ix.Removed, t.removed)
		maps.DeleteFunc(ix.Renamed, func(name string, _ bool) bool { return !t.removed[name].IsZero() })
	}
	return ix, err
}

func (t *Totals) lockAndFold(also func(*folder) error) (*index, error) {
	lock, err := t.lock()
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	f := &folder{dir: t.dir, log: t.log}
	if err := f.loadIndex(); err != nil {
		return nil, err
	}
	f.ix.tenantCreated = t.TenantCreated
	if f.segments, err = t.requests.Segments(); err != nil {
		return nil, err
	}
	defer f.segments.Close()
	f.ix.forgetRotated(f.segments)

	if s := t.start.Load(); s != nil {
		if err := f.begin(s); err != nil {
			return nil, err
		}
		t.start.CompareAndSwap(s, nil)
	}
	if first, last := t.requests.Dropped(); !first.IsZero() {
		f.ix.addGap(gap{first, last, unlogged})
	}
	for name, at := range t.removed { // map order is irrelevant: the tenants are independent
		if err := f.removeTenant(name, at); err != nil {
			return nil, err
		}
		delete(t.removed, name)
	}
	err = f.foldAll(func(s audit.Segment) int64 { return s.Size })
	if err == nil && also != nil {
		err = also(f)
	}
	return f.ix, err
}

func (t *Totals) lock() (*os.File, error) {
	if err := os.Mkdir(t.dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	return lockWithin(lockWait, filepath.Join(t.dir, ".lock"), os.O_CREATE|os.O_RDWR)
}

func lockWithin(wait time.Duration, file string, flag int) (*os.File, error) {
	for end := time.Now().Add(wait); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		lock, err := fsutil.Lock(file, flag, syscall.LOCK_EX|syscall.LOCK_NB)
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return lock, err
		}
	}
	return nil, fmt.Errorf("another server has held their lock for %s", wait)
}

// storedIndex reads the index without waiting for a fold.
func (t *Totals) storedIndex() *index {
	if t.requests == nil {
		return newIndex()
	}
	s := t.start.Load()
	ix, _ := readIndex(t.dir) // update reports the error.
	ix.tenantCreated = t.TenantCreated
	if s != nil {
		ix.beginTerm(s)
		ix.beginAfterFullDisk(s)
	}
	return ix
}
