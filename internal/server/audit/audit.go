// Package audit keeps who did what, from where and with what result: JSON lines in a
// file that is only ever appended to, with rotation. Nothing secret is in an entry: no
// body, no query, no token.
//
// An entry is with the operating system before its call is answered, so that killing
// gpupool loses none; it is on the disk within a second, so that a machine that loses
// its power loses a second of them. A call costs one small write. Several servers may
// have one folder: each writes files of its own. Reading walks the files that may hold
// what is asked for.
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

// Entry is one call.
type Entry = apitype.AuditEntry

// Options of a Log. Zero values mean the defaults.
type Options struct {
	Name   string // of the files; default audit
	MaxMiB int    // of a file, before the next is begun; default 64
	Files  int    // kept beside the current one; default 30
	Log    *slog.Logger
}

const (
	syncEvery  = time.Second
	maxWriters = 64 // servers of one folder
)

// Log is the files of a folder. It is safe for concurrent use.
type Log struct {
	dir  string
	name string
	log  *slog.Logger
	lock *os.File // says that the files that this server writes are taken

	mu     sync.Mutex
	out    *lumberjack.Logger
	unsafe bool // something was written since the last sync
	failed bool // the last write was
}

// Open opens the log in a folder, which is made if need be.
func Open(dir string, o Options) (*Log, error) {
	o.MaxMiB, o.Files, o.Log = cmp.Or(o.MaxMiB, 64), cmp.Or(o.Files, 30), cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the audit log's directory: %w", err)
	}
	l := &Log{dir: dir, name: cmp.Or(o.Name, "audit"), log: o.Log, out: &lumberjack.Logger{MaxSize: o.MaxMiB, MaxBackups: o.Files}}
	n, err := l.take()
	if err != nil {
		return nil, err
	}
	l.out.Filename = filepath.Join(dir, l.nameOf(n))
	f, err := os.OpenFile(l.out.Filename, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600) // told here, not at the first call
	if err != nil {
		l.lock.Close() //nolint:errcheck // nothing was written
		return nil, fmt.Errorf("the audit log cannot be written: %w", err)
	}
	return l, f.Close()
}

// nameOf names the file that the n-th server of a folder writes now.
func (l *Log) nameOf(n int) string {
	if n == 1 {
		return l.name + ".jsonl"
	}
	return fmt.Sprintf("%s.%d.jsonl", l.name, n)
}

// take finds files that no other server writes, and keeps them until the process ends: two
// that turn over one file would write over each other.
func (l *Log) take() (n int, err error) {
	for n := 1; n <= maxWriters; n++ {
		f, err := fsutil.Lock(filepath.Join(l.dir, "."+l.nameOf(n)+".lock"), os.O_CREATE|os.O_RDWR, syscall.LOCK_EX|syscall.LOCK_NB)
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

// Add appends an entry, which has the keys of a line. A log that cannot be written is said so once, and does not hold
// up the pool: whoever fills its disk stops the journal too, and with it the server.
func (l *Log) Add(e any) {
	b, err := json.Marshal(e)
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		_, err = l.out.Write(append(b, '\n'))
		l.unsafe = true
	}
	if err != nil && !l.failed {
		l.log.Error("cannot write the "+l.name+" log: requests are being served without being logged", "err", err)
	}
	l.failed = err != nil
}

// Run brings what was written to the disk until ctx ends.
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

// Close closes the file.
func (l *Log) Close() error {
	l.sync()
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Join(l.out.Close(), l.lock.Close())
}

// sync syncs the current file: any descriptor of it will do.
func (l *Log) sync() {
	l.mu.Lock()
	needed := l.unsafe
	l.unsafe = false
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

// Query narrows what is read. Zero values are no bound.
type Query struct {
	Since, Until time.Time
	Tenant       string // of who called
	By           string // ID of who called
}

// line is an entry as it was written, with the keys that a Query looks at.
type line struct {
	At         time.Time
	Tenant, By string
	text       []byte
}

func (q Query) wants(e line) bool {
	return (q.Since.IsZero() || !e.At.Before(q.Since)) && (q.Until.IsZero() || e.At.Before(q.Until)) &&
		(q.Tenant == "" || q.Tenant == e.Tenant) && (q.By == "" || q.By == e.By)
}

// Export copies the entries that a query selects, the oldest first.
func (l *Log) Export(ctx context.Context, q Query, to io.Writer) error {
	out := bufio.NewWriter(to)
	var heads []*head
	for n := 1; n <= maxWriters; n++ {
		files, err := l.files(l.nameOf(n), q)
		if err != nil {
			return err
		}
		if len(files) == 0 {
			continue
		}
		h := &head{}
		var stop func()
		h.next, stop = iter.Pull2(entries(ctx, files, q))
		defer stop() //nolint:gocritic // all are read side by side, to the end
		heads = append(heads, h)
		h.step()
	}
	for {
		var first *head // whose entry is the oldest
		for _, h := range heads {
			if h.more && (first == nil || h.err != nil || h.e.At.Before(first.e.At)) {
				first = h
			}
		}
		if first == nil {
			return cmp.Or(ctx.Err(), out.Flush())
		}
		if first.err != nil {
			return first.err
		}
		if _, err := out.Write(first.e.text); err != nil {
			return err
		}
		first.step()
	}
}

// head is the next entry of what one server wrote.
type head struct {
	next func() (line, error, bool)
	e    line
	err  error
	more bool
}

func (h *head) step() { h.e, h.err, h.more = h.next() }

// files are those of one server that may hold what is asked for, the oldest first: one that
// was written last before that does not.
func (l *Log) files(name string, q Query) ([]string, error) {
	aside, err := filepath.Glob(filepath.Join(l.dir, strings.TrimSuffix(name, ".jsonl")+"-*.jsonl"))
	if err != nil {
		return nil, err
	}
	slices.Sort(aside) // by the time at which they were put aside
	return slices.DeleteFunc(append(aside, filepath.Join(l.dir, name)), func(name string) bool {
		info, err := os.Stat(name)
		return err != nil || info.ModTime().Add(time.Second).Before(q.Since)
	}), nil
}

// entries reads files, one after the other. It ends with the first error.
func entries(ctx context.Context, files []string, q Query) iter.Seq2[line, error] {
	return func(yield func(line, error) bool) {
		for _, name := range files {
			if more, err := eachOf(ctx, name, q, yield); err != nil {
				yield(line{}, err)
				return
			} else if !more {
				return
			}
		}
	}
}

// eachOf reads one file. more is false when nobody wants more.
func eachOf(ctx context.Context, name string, q Query, yield func(line, error) bool) (more bool, err error) {
	file, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) { // removed meanwhile, as the oldest are
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("the audit log cannot be read: %w", err)
	}
	defer file.Close()
	r := bufio.NewReader(file)
	for ctx.Err() == nil {
		text, err := r.ReadBytes('\n')
		if errors.Is(err, io.EOF) { // a line without an end is being written, or was cut by a crash
			return true, nil
		}
		if err != nil {
			return false, fmt.Errorf("the audit log cannot be read: %w", err)
		}
		e := line{text: text}
		if json.Unmarshal(text, &e) != nil || !q.wants(e) { // torn by a crash: the next line is whole
			continue
		}
		if !yield(e, nil) {
			return false, nil
		}
	}
	return false, nil
}
