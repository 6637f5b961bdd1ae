// Package audit is an append-only, rotated log of API requests in JSON lines. Entries contain no request body,
// query or token.
//
// An entry is written before its request is answered, so killing the server loses none. It is synced within a
// second, which bounds the loss on power failure. Only a change waits for a disk that stalls. Other entries then wait in
// a bounded queue, and Dropped reports those that do not fit.
//
// Servers that share a directory each write their own files, and Export merges them. A server gets its files by locking
// a numbered writer slot: audit.jsonl, audit.2.jsonl, and so on.
//
// The models' request log is another Log, with entries of its own type.
package audit

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"gopkg.in/natefinch/lumberjack.v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/fsutil"
)

// Entry records one API request.
type Entry = apitype.AuditEntry

// Options configures a Log. Zero values select the defaults.
type Options struct {
	Name   string // prefix of the file names; default "audit"
	MaxMiB int    // size at which a file is rotated; default 64
	Files  int    // rotated files to keep; default 30
	Log    *slog.Logger
}

const (
	syncEvery  = time.Second
	stallAfter = 5 * time.Second // A disk that has taken no write for so long is reported.
	maxWriters = 64              // servers that can share a directory
)

// Log is an open log. It is safe for concurrent use.
type Log struct {
	dir  string
	name string
	log  *slog.Logger
	lock *os.File // reserves this server's writer slot

	writes fsutil.Queue // Only its writes use the next two fields.
	out    *lumberjack.Logger
	torn   bool // the file ends within a line

	mu      sync.Mutex // It is never held during I/O on the log's disk.
	dirty   bool       // there are unsynced writes
	failed  bool       // the last entry was lost
	stalled bool       // that has been logged
	closed  bool
	storing bool // a write of dropped is queued

	opened  time.Time
	dropped [2]int64 // see Dropped; in Unix nanoseconds
}

// Open opens the log in dir, which it creates if necessary.
func Open(dir string, o Options) (*Log, error) {
	o.MaxMiB = cmp.Or(o.MaxMiB, 64)
	o.Files = cmp.Or(o.Files, 30)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the audit log's directory: %w", err)
	}
	l := &Log{dir: dir, name: cmp.Or(o.Name, "audit"), log: o.Log, out: &lumberjack.Logger{MaxSize: o.MaxMiB, MaxBackups: o.Files}}
	n, err := l.lockSlot()
	if err != nil {
		return nil, err
	}
	l.out.Filename = filepath.Join(dir, l.slotFile(n))
	f, err := os.OpenFile(l.out.Filename, os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600) // Fail now, not at the first request.
	if err != nil {
		_ = l.lock.Close()
		return nil, fmt.Errorf("the audit log cannot be written: %w", err)
	}
	l.opened = time.Now()
	l.loadDropped()
	l.torn = endsWithinLine(f)
	return l, f.Close()
}

func endsWithinLine(f *os.File) bool {
	if _, err := f.Seek(-1, io.SeekEnd); err != nil { // It is empty.
		return false
	}
	last, _ := io.ReadAll(f)
	return string(last) != "\n"
}

// writeLine first ends a line that a full disk or a crash has torn, which would otherwise swallow this one.
func (l *Log) writeLine(b []byte) error {
	if l.torn {
		if _, err := l.out.Write([]byte("\n")); err != nil {
			return err
		}
	}
	n, err := l.out.Write(append(b, '\n'))
	l.torn = err != nil && n > 0
	return err
}

// slotFile returns the name of the current file of writer slot n.
func (l *Log) slotFile(n int) string {
	if n == 1 {
		return l.name + ".jsonl"
	}
	return fmt.Sprintf("%s.%d.jsonl", l.name, n)
}

// lockSlot locks the first free writer slot. Two servers that rotated the same file would overwrite each other's
// entries.
func (l *Log) lockSlot() (n int, err error) {
	for n := 1; n <= maxWriters; n++ {
		f, err := fsutil.Lock(filepath.Join(l.dir, "."+l.slotFile(n)+".lock"), os.O_CREATE|os.O_RDWR, syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			l.lock = f
			return n, nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return 0, fmt.Errorf("the audit log cannot be written: %w", err)
		}
	}
	return 0, fmt.Errorf("the audit log cannot be written: %d servers write into %s already", maxWriters, l.dir)
}

// Add appends an entry, whose JSON should have the keys "at", "tenant" and "by" for queries. A write failure is logged
// once and does not fail the request.
func (l *Log) Add(e any) {
	b, err := json.Marshal(e)
	if !isChange(e) {
		l.put(b, len(b), err)
		l.writes.Settle()
		return
	}
	l.put(b, 0, err) // Its request waits, so the limit on requests bounds these.
	l.awaitWrites()
}

// isChange reports whether an entry is that of a request which has changed something.
func isChange(e any) bool {
	entry, ok := e.(Entry)
	return ok && entry.Status < http.StatusBadRequest && entry.Method != http.MethodOptions
}

func (l *Log) awaitWrites() { _ = l.writes.Flush(context.Background()) } // It cannot fail.

// put queues a line that counts as size bytes, unless err says why it is lost.
func (l *Log) put(line []byte, size int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if lag := l.writes.Lag(); lag >= stallAfter && !l.stalled {
		l.stalled = true
		l.log.Warn("the "+l.name+" log waits for its disk", "path", l.dir, "for", lag.Round(time.Second))
	}
	write := func() {
		err := l.writeLine(line)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.dirty = true
		l.stalled = l.stalled && l.writes.Lag() >= stallAfter
		l.noteOutcome(err)
	}
	switch {
	case l.closed: // lumberjack would reopen the file, without the writer slot.
		l.noteOutcome(fs.ErrClosed)
	case err != nil:
		l.noteOutcome(err)
	case !l.writes.Put(size, write):
		l.noteOutcome(fmt.Errorf("%d MiB of entries wait for %s already", fsutil.MaxQueued>>20, l.dir))
	}
}

// noteOutcome records whether an entry was lost. The caller holds l.mu.
func (l *Log) noteOutcome(err error) {
	if err != nil && !l.failed {
		l.log.Error("cannot write the "+l.name+" log: requests are being served without being logged", "err", err)
	}
	l.failed = err != nil || l.failed && l.stalled // A slow disk takes some entries, and would be reported after each.
	if err != nil {
		l.noteDropped(time.Now())
	}
}

// Flush waits until the entries so far are in the files. It fails if their disk has stalled.
func (l *Log) Flush(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stallAfter)
	defer cancel()
	if l.writes.Flush(ctx) != nil {
		return fmt.Errorf("the newest entries of the %s log have waited %s for the disk of %s", l.name, l.writes.Lag().Round(time.Second), l.dir)
	}
	return nil
}

// Run syncs the log every second until ctx is done.
func (l *Log) Run(ctx context.Context) {
	tick := time.NewTicker(syncEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			l.sync()
		case <-ctx.Done():
			l.sync()
			return
		}
	}
}

// Close writes what is queued, syncs the log and releases the writer slot. Later entries fail to be written.
func (l *Log) Close() error {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.awaitWrites()
	l.awaitWrites() // One of those may have failed, and queued the record of that.
	l.sync()
	return errors.Join(l.out.Close(), l.lock.Close())
}

// sync flushes the current file to disk. lumberjack does not expose its descriptor, so this opens the file again; fsync
// flushes a file through any descriptor.
func (l *Log) sync() {
	l.mu.Lock()
	needed := l.dirty
	l.dirty = false
	l.mu.Unlock()
	if !needed {
		return
	}
	f, err := os.OpenFile(l.out.Filename, os.O_WRONLY, 0)
	if err == nil {
		err = errors.Join(f.Sync(), f.Close())
	}
	if err != nil {
		l.log.Warn("cannot sync the audit log to disk", "err", err)
	}
}

// Query filters entries. Zero fields match everything.
type Query struct {
	Since, Until time.Time
	Tenant       string // the caller's tenant
	By           string // the caller's ID
	Tenancy      Tenancy
}

// Tenancy tells a tenant's entries from those of a removed tenant of the same name. The zero value owns all.
type Tenancy struct {
	Created            time.Time // of the present tenant; zero if there is none
	PredecessorRemoved time.Time // zero if it had none
}

// Owns reports whether an entry is the present tenant's. Its time decides only if it does not say when its tenant was
// created, because the clock may have been stepped.
func (t Tenancy) Owns(at, tenantCreated time.Time) bool {
	if t.PredecessorRemoved.IsZero() || tenantCreated.IsZero() {
		return !at.Before(t.PredecessorRemoved)
	}
	return tenantCreated.Equal(t.Created)
}

// line is a raw entry with the fields that a Query filters on.
type line struct {
	At         time.Time
	Tenant, By string
	Created    time.Time `json:"tenant_created"`
	text       []byte
}

func (q Query) matches(e line) bool {
	return (q.Since.IsZero() || !e.At.Before(q.Since)) && (q.Until.IsZero() || e.At.Before(q.Until)) &&
		(q.Tenant == "" || q.Tenant == e.Tenant) && (q.By == "" || q.By == e.By) && q.Tenancy.Owns(e.At, e.Created)
}

// Export writes the matching entries of all servers, oldest first.
func (l *Log) Export(ctx context.Context, q Query, to io.Writer) error {
	if err := l.Flush(ctx); err != nil {
		return err
	}
	out := bufio.NewWriter(to)
	var cursors []*cursor
	for n := 1; n <= maxWriters; n++ {
		files, err := l.files(l.slotFile(n), q)
		if err != nil {
			return err
		}
		if len(files) == 0 {
			continue
		}
		c := &cursor{}
		var stop func()
		c.next, stop = iter.Pull2(entries(ctx, files, q))
		defer stop() //nolint:gocritic // All iterators stay open for the merge.
		cursors = append(cursors, c)
		c.advance()
	}
	for {
		// Merge the servers' entries by time. A cursor that has failed is picked first, to report its error.
		var oldest *cursor
		for _, c := range cursors {
			if c.more && (oldest == nil || c.err != nil || c.entry.At.Before(oldest.entry.At)) {
				oldest = c
			}
		}
		if oldest == nil {
			return cmp.Or(ctx.Err(), out.Flush())
		}
		if oldest.err != nil {
			return fmt.Errorf("the audit log cannot be read: %w", oldest.err)
		}
		if _, err := out.Write(oldest.entry.text); err != nil {
			return err
		}
		oldest.advance()
	}
}

// cursor is the read position in one server's files.
type cursor struct {
	next  func() (line, error, bool)
	entry line
	err   error
	more  bool
}

func (c *cursor) advance() { c.entry, c.err, c.more = c.next() }

// files returns one writer's files, oldest first, except any that were last modified before q.Since.
func (l *Log) files(name string, q Query) ([]string, error) {
	rotated, err := filepath.Glob(filepath.Join(l.dir, strings.TrimSuffix(name, ".jsonl")+"-*.jsonl"))
	if err != nil {
		return nil, err
	}
	slices.Sort(rotated) // The names contain the time of rotation.
	return slices.DeleteFunc(append(rotated, filepath.Join(l.dir, name)), func(name string) bool {
		info, err := os.Stat(name)
		return err != nil || info.ModTime().Add(time.Second).Before(q.Since)
	}), nil
}

// entries yields the matching entries of the files in order. An unreadable file yields an error.
func entries(ctx context.Context, files []string, q Query) iter.Seq2[line, error] {
	return func(yield func(line, error) bool) {
		for _, name := range files {
			if !scanFile(ctx, name, q, yield) {
				return
			}
		}
	}
}

// scanFile yields the matching entries of one file, and reports whether to continue.
func scanFile(ctx context.Context, name string, q Query, yield func(line, error) bool) bool {
	file, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) { // Rotation has deleted it.
		return true
	}
	if err != nil {
		return yield(line{}, err)
	}
	defer file.Close()
	r := bufio.NewReader(file)
	for ctx.Err() == nil {
		text, err := r.ReadBytes('\n')
		if errors.Is(err, io.EOF) { // An unterminated line is still being written, or was cut by a crash.
			return true
		}
		if err != nil {
			return yield(line{}, err)
		}
		e := line{text: text}
		if json.Unmarshal(text, &e) != nil || !q.matches(e) { // Skip a line that a crash has torn.
			continue
		}
		if !yield(e, nil) {
			return false
		}
	}
	return false
}
