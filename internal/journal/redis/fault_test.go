package redis_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// proxy is a TCP proxy in front of Redis that can drop connections.
type proxy struct {
	addr string
	to   atomic.Pointer[string] // the socket of Redis
	mu   sync.Mutex
	cut  func(request bool, b []byte) bool // returns true to discard the data and close the connection
}

func newProxy(t *testing.T, to string) *proxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	w := &proxy{addr: l.Addr().String()}
	w.to.Store(&to)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s, err := net.Dial("unix", *w.to.Load())
			if err != nil {
				_ = c.Close()
				continue
			}
			go w.pass(s, c, true)
			go w.pass(c, s, false)
		}
	}()
	return w
}

func (w *proxy) pass(to, from net.Conn, request bool) {
	defer to.Close()
	defer from.Close()
	b := make([]byte, 1<<20)
	for {
		n, err := from.Read(b)
		if err != nil {
			return
		}
		w.mu.Lock()
		cut := w.cut != nil && w.cut(request, b[:n])
		w.mu.Unlock()
		if cut {
			return
		}
		if _, err := to.Write(b[:n]); err != nil {
			return
		}
	}
}

func (w *proxy) set(cut func(request bool, b []byte) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut = cut
}

// recordsOf reads all records of a journal without a snapshot.
func recordsOf(t testing.TB, j journal.Journal) (out []string) {
	t.Helper()
	err := j.Load(ctx, func(uint64, []byte) error { return nil }, func(_ uint64, b []byte) error {
		out = append(out, string(b))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// An append whose reply is lost is stored exactly once.
func TestLostReply(t *testing.T) {
	s := redistest.Start(t)
	w := newProxy(t, s.Sock)
	j := lead(t, redis.Options{URL: "redis://" + redistest.UserInfo + w.addr})
	for n := range 20 {
		cuts := 0
		w.set(func(request bool, b []byte) bool {
			if !request && strings.Contains(string(b), "ok") && cuts < 2 { // The script ran; drop its reply.
				cuts++
				return true
			}
			return false
		})
		if last, err := j.Append(ctx, [][]byte{fmt.Appendf(nil, "%d a", n), fmt.Appendf(nil, "%d b", n)}); err != nil || last != uint64(2*n+2) {
			t.Fatalf("append %d: %d, %v", n, last, err)
		}
		if cuts == 0 {
			t.Fatal("no reply was dropped: the fault was not injected")
		}
	}
	w.set(nil)
	got := recordsOf(t, j)
	if len(got) != 40 || got[0] != "0 a" || got[39] != "19 b" {
		t.Fatalf("%d records, want 40 in order: %q", len(got), got)
	}
}

// Acknowledged records are stored once and in order, however connections break.
func TestBrokenConnections(t *testing.T) {
	s := redistest.Start(t, "appendfsync", "everysec")
	w := newProxy(t, s.Sock)
	rng := rand.New(rand.NewPCG(7, 7))
	w.set(func(bool, []byte) bool { return rng.IntN(12) == 0 })
	o := redis.Options{URL: "redis://" + redistest.UserInfo + w.addr, Lease: time.Second}
	var j *redis.Journal
	for j == nil {
		j, _ = redis.Open(ctx, o)
	}
	t.Cleanup(func() { _ = j.Close() })
	var want []string
	becomeLeader(t, j)
	for n := range 150 {
		rec := strconv.Itoa(n)
		_, err := j.Append(ctx, [][]byte{[]byte(rec)})
		if journal.CodeOf(err) == journal.ErrDeposed { // The outcome is unknown, so read the log.
			becomeLeader(t, j)
			if got := recordsDirect(t, s, o); len(got) > len(want) {
				want = append(want, rec)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		want = append(want, rec)
	}
	if got := recordsDirect(t, s, o); !slices.Equal(got, want) {
		t.Fatalf("the journal holds %q, want %q", got, want)
	}
}

// recordsDirect reads all records, bypassing the proxy.
func recordsDirect(t *testing.T, s *redistest.Server, o redis.Options) []string {
	o.URL = s.URL()
	j := open(t, o)
	defer j.Close()
	return recordsOf(t, j)
}

// A partitioned leader steps down when its lease expires, and another takes over.
func TestPartitionedLeader(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	w := newProxy(t, s.Sock)
	o := redis.Options{URL: "redis://" + redistest.UserInfo + w.addr, Lease: 3 * time.Second}
	a := open(t, o)
	lost := becomeLeader(t, a)
	if _, err := a.Append(ctx, [][]byte{[]byte("one")}); err != nil {
		t.Fatal(err)
	}
	w.set(func(bool, []byte) bool { return true })
	if _, err := a.Append(ctx, [][]byte{[]byte("never")}); journal.CodeOf(err) != journal.ErrDeposed {
		t.Fatalf("got %v, want %s", err, journal.ErrDeposed)
	}
	<-lost
	o.URL = s.URL()
	b := lead(t, o)
	if last, err := b.Append(ctx, [][]byte{[]byte("two")}); err != nil || last != 2 {
		t.Fatalf("%d, %v", last, err)
	}
	w.set(nil)
	if _, err := a.Append(ctx, [][]byte{[]byte("late")}); journal.CodeOf(err) != journal.ErrDeposed {
		t.Fatalf("got %v, want %s", err, journal.ErrDeposed)
	}
	if got := recordsOf(t, a); !slices.Equal(got, []string{"one", "two"}) {
		t.Fatalf("the journal holds %q", got)
	}
}

// An append waits for a paused Redis.
func TestPausedStore(t *testing.T) {
	s := redistest.Start(t)
	j := open(t, redis.Options{URL: s.URL(), Lease: 10 * time.Second})
	becomeLeader(t, j)
	s.Signal(syscall.SIGSTOP)
	done := make(chan error, 1)
	go func() {
		_, err := j.Append(ctx, [][]byte{[]byte("slow")})
		done <- err
	}()
	select {
	case err := <-done:
		t.Fatalf("Append returned (%v) while Redis was paused", err)
	case <-time.After(300 * time.Millisecond):
	}
	s.Signal(syscall.SIGCONT)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if got := recordsOf(t, j); !slices.Equal(got, []string{"slow"}) {
		t.Fatalf("the journal holds %q", got)
	}
}

// At maxmemory an append fails cleanly, and succeeds once the limit is raised.
func TestFull(t *testing.T) {
	s := redistest.Start(t)
	o := redis.Options{URL: s.URL()}
	j := lead(t, o)
	s.Do("CONFIG", "SET", "maxmemory", "1")
	if _, err := j.Append(ctx, [][]byte{[]byte("one")}); journal.CodeOf(err) != journal.ErrFull {
		t.Fatalf("got %v, want %s", err, journal.ErrFull)
	}
	s.Do("CONFIG", "SET", "maxmemory", "0")
	becomeLeader(t, j)
	if last, err := j.Append(ctx, [][]byte{[]byte("one")}); err != nil || last != 1 {
		t.Fatalf("%d, %v", last, err)
	}
}

// A snapshot that exceeds maxmemory leaves no chunks behind, and appends continue.
func TestSnapshotOutOfMemory(t *testing.T) {
	s := redistest.Start(t)
	j := lead(t, redis.Options{URL: s.URL()})
	must := func(_ uint64, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(j.Append(ctx, [][]byte{[]byte("one")}))
	var used int
	if _, err := fmt.Sscan(s.Do("EVAL", `return redis.call('INFO', 'memory'):match('used_memory:(%d+)')`, "0"), &used); err != nil {
		t.Fatal(err)
	}
	s.Do("CONFIG", "SET", "maxmemory", strconv.Itoa(used+16<<20))
	if err := j.Snapshot(ctx, 1, make([]byte, 64<<20)); journal.CodeOf(err) != journal.ErrFull {
		t.Fatalf("got %v, want %s", err, journal.ErrFull)
	}
	if keys := s.Do("KEYS", "*snap*"); keys != "" {
		t.Errorf("leftover snapshot keys: %s", keys)
	}
	must(j.Append(ctx, [][]byte{[]byte("two")}))
	if err := j.Snapshot(ctx, 2, []byte("small")); err != nil {
		t.Fatal(err)
	}
}

// appendAndBackUp appends records, and returns a backup of the Redis data.
func appendAndBackUp(t *testing.T, s *redistest.Server, j journal.Journal, records ...string) (backup string) {
	t.Helper()
	for _, r := range records {
		if _, err := j.Append(ctx, [][]byte{[]byte(r)}); err != nil {
			t.Fatal(err)
		}
	}
	s.Stop(syscall.SIGKILL)
	backup = t.TempDir()
	if err := os.CopyFS(backup, os.DirFS(filepath.Join(s.Dir, "appendonlydir"))); err != nil {
		t.Fatal(err)
	}
	s.Up()
	return backup
}

func restore(t *testing.T, s *redistest.Server, backup string) {
	t.Helper()
	s.Stop(syscall.SIGKILL)
	dir := filepath.Join(s.Dir, "appendonlydir")
	if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(backup))); err != nil {
		t.Fatal(err)
	}
	s.Up()
}

// After a rollback, a server restores the lost records from its cache. With only the watermark, it refuses to
// become leader.
func TestRollback(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := redistest.Start(t)
	seen := filepath.Join(t.TempDir(), "seen")
	o := redis.Options{URL: s.URL(), Lease: 3 * time.Second, WatermarkFile: seen}
	j := lead(t, o)
	older := appendAndBackUp(t, s, j, "one", "two")
	becomeLeader(t, j)
	appendAndBackUp(t, s, j, "three", "four")

	restore(t, s, older)
	becomeLeader(t, j)
	if got := recordsOf(t, j); !slices.Equal(got, []string{"one", "two", "three", "four"}) {
		t.Fatalf("after an older backup the journal holds %q", got)
	}
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	restore(t, s, older)
	fresh := open(t, o)
	_, err := fresh.Campaign(ctx, "http://fresh")
	if journal.CodeOf(err) != journal.ErrBehind || !strings.Contains(err.Error(), seen) {
		t.Fatalf("got %v, want %s and the file to remove", err, journal.ErrBehind)
	}
	_ = fresh.Close()
	if err := os.Remove(seen); err != nil {
		t.Fatal(err)
	}
	fresh = lead(t, o)
	if got := recordsOf(t, fresh); !slices.Equal(got, []string{"one", "two"}) {
		t.Fatalf("the journal holds %q", got)
	}
}

// A server refuses to become leader of a log that diverged before its watermark.
func TestDivergedLog(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := redistest.Start(t)
	o := redis.Options{URL: s.URL(), Lease: 3 * time.Second}
	a := lead(t, o)
	older := appendAndBackUp(t, s, a, "one")
	becomeLeader(t, a)
	appendAndBackUp(t, s, a, "two")
	restore(t, s, older)
	b := lead(t, o) // b has never seen "two".
	if _, err := b.Append(ctx, [][]byte{[]byte("another")}); err != nil {
		t.Fatal(err)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Campaign(ctx, "http://a"); journal.CodeOf(err) != journal.ErrBehind {
		t.Fatalf("got %v, want %s", err, journal.ErrBehind)
	}
}

// Without MinReplicas replicas, no write is acknowledged and no server becomes leader.
func TestReplicas(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := redistest.Start(t)
	o := redis.Options{URL: s.URL(), MinReplicas: 1, Lease: 2 * time.Second}
	j := open(t, o)
	callCtx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err := j.Campaign(callCtx, "http://alone"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("without a replica Campaign got %v, want it to wait", err)
	}
	r := redistest.Start(t, "replicaof", fmt.Sprintf("127.0.0.1 %d", s.Port))
	waitForReplica(r)
	becomeLeader(t, j)
	if _, err := j.Append(ctx, [][]byte{[]byte("copied")}); err != nil {
		t.Fatal(err)
	}
	r.Signal(syscall.SIGSTOP)
	if _, err := j.Append(ctx, [][]byte{[]byte("here alone")}); journal.CodeOf(err) != journal.ErrFailed && journal.CodeOf(err) != journal.ErrDeposed { // its lease may run out first
		t.Fatalf("without its replica an append got %v, want %s", err, journal.ErrFailed)
	}
	r.Signal(syscall.SIGCONT)
	waitForReplica(r)
	becomeLeader(t, j)
	if got := recordsOf(t, open(t, redis.Options{URL: r.URL()})); !slices.Equal(got, []string{"copied", "here alone"}) {
		t.Fatalf("the replica holds %q", got)
	}
	_, err := redis.Open(ctx, redis.Options{URL: s.URL(), Fsync: true})
	if version := s.Do("INFO", "server"); strings.Contains(version, "redis_version:7.0") && (journal.CodeOf(err) != journal.ErrFailed || !strings.Contains(err.Error(), "7.2")) {
		t.Fatalf("got %v, want an error that names the required version", err)
	}
}

func TestSettingsThatConfirmNoFsyncAreRefused(t *testing.T) {
	for _, setting := range []string{"appendonly", "appendfsync"} {
		s := redistest.Start(t, setting, "no")
		wantRefusal := func(when string, err error) {
			if journal.CodeOf(err) != journal.ErrFailed || !strings.Contains(err.Error(), "journal.wait_for: disk waits for (it has "+setting+" no)") {
				t.Errorf("%s no, %s: got %v, want an error that names both settings", setting, when, err)
			}
		}
		_, err := redis.Open(ctx, redis.Options{URL: s.URL(), Fsync: true})
		wantRefusal("at the start", err)

		s.Stop(syscall.SIGTERM)
		j := open(t, redis.Options{URL: s.URL(), Fsync: true, AllowUnreachable: true})
		s.Up()
		_, err = j.Campaign(t.Context(), "http://server")
		wantRefusal("once Redis is back", err)

		lead(t, redis.Options{URL: s.URL()}) // Without wait_for: disk, it is only a risk.
	}
}

// A retry after a lost reply must still wait for the replicas.
func TestReplicasAfterLostReply(t *testing.T) {
	s := redistest.Start(t)
	r := redistest.Start(t, "replicaof", fmt.Sprintf("127.0.0.1 %d", s.Port))
	waitForReplica(r)
	w := newProxy(t, s.Sock)
	j := lead(t, redis.Options{URL: "redis://" + redistest.UserInfo + w.addr, MinReplicas: 1, Lease: time.Second})
	r.Signal(syscall.SIGSTOP)
	cuts := 0
	w.set(func(request bool, b []byte) bool {
		if !request && strings.Contains(string(b), "ok\r\n$1\r\n1") && cuts < 1 { // The record is stored; the retry uses a new connection.
			cuts++
			return true
		}
		return false
	})
	if last, err := j.Append(ctx, [][]byte{[]byte("here alone")}); err == nil {
		t.Fatalf("record %d was acknowledged while the replica was paused", last)
	}
	if cuts == 0 {
		t.Fatal("no reply was dropped: the fault was not injected")
	}
	r.Signal(syscall.SIGCONT)
	waitForReplica(r)
	w.set(nil)
	becomeLeader(t, j) // The new term waits for the record to be replicated.
	if got := recordsOf(t, open(t, redis.Options{URL: r.URL()})); !slices.Equal(got, []string{"here alone"}) {
		t.Fatalf("the replica holds %q", got)
	}
}

// A chunk that is delivered after its snapshot was committed must not give that snapshot a TTL.
func TestDelayedChunk(t *testing.T) {
	s := redistest.Start(t)
	w := newProxy(t, s.Sock)
	j := lead(t, redis.Options{URL: "redis://" + redistest.UserInfo + w.addr})
	var late []byte
	w.set(func(request bool, b []byte) bool {
		if request && late == nil && strings.Contains(string(b), "the whole state") {
			late = slices.Clone(b)
			return true
		}
		return false
	})
	if _, err := j.Append(ctx, [][]byte{[]byte("one")}); err != nil {
		t.Fatal(err)
	}
	if err := j.Snapshot(ctx, 1, []byte("the whole state")); err != nil {
		t.Fatal(err)
	}
	if late == nil {
		t.Fatal("nothing was delayed: the fault was not injected")
	}
	c, err := net.Dial("unix", s.Sock)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := fmt.Fprintf(c, "AUTH %s\r\n", redistest.Password); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, len("+OK\r\n"))); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Write(late); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 100)); err != nil {
		t.Fatal(err)
	}
	if ttl := s.Do("EVAL", `return redis.call('TTL', redis.call('HGET', KEYS[1], 'snap_key'))`, "1", "gpupool:{gpupool}:meta"); ttl != "-1" {
		t.Errorf("the current snapshot has a TTL of %s s, want none", ttl)
	}
	state := ""
	err = j.Load(ctx, func(_ uint64, b []byte) error { state = string(b); return nil }, func(uint64, []byte) error { return nil })
	if err != nil || state != "the whole state" {
		t.Errorf("the snapshot is %q, %v", state, err)
	}
}

func TestDamage(t *testing.T) {
	s := redistest.Start(t)
	for _, x := range []struct{ what, script, says string }{
		{"a record is gone", `redis.call('XDEL', KEYS[1]..'facts', '2-0')`, "record 2 is missing"},
		{"the last record is gone", `redis.call('XDEL', KEYS[1]..'facts', '3-0')`, "ends at record 2"},
		{"a modified record", `local c=redis.call('XRANGE', KEYS[1]..'facts', '3-0', '3-0')[1][2][4]; redis.call('XDEL', KEYS[1]..'facts', '3-0');
			redis.call('COPY', KEYS[1]..'facts', KEYS[1]..'x'); redis.call('DEL', KEYS[1]..'facts')
			for _, e in ipairs(redis.call('XRANGE', KEYS[1]..'x', '-', '+')) do redis.call('XADD', KEYS[1]..'facts', e[1], unpack(e[2])) end
			redis.call('XADD', KEYS[1]..'facts', '3-0', 'd', 'changed', 'c', c, 't', '1')`, "record 3 does not match"},
		{"a part of the snapshot is gone", `redis.call('HDEL', redis.call('HGET', KEYS[1]..'meta', 'snap_key'), '0')`, "snapshot at record 1"},
		{"not a record", `redis.call('XADD', KEYS[1]..'facts', '4-7', 'x', 'y'); redis.call('HSET', KEYS[1]..'meta', 'last', '4')`, "not a record"},
		{"a newer format", `redis.call('HSET', KEYS[1]..'meta', 'version', '2')`, "format 2"},
	} {
		name := fmt.Sprintf("d%d", names.Add(1))
		o := redis.Options{URL: s.URL() + "?name=" + name}
		j := lead(t, o)
		for _, r := range []string{"one", "two", "three"} {
			if _, err := j.Append(ctx, [][]byte{[]byte(r)}); err != nil {
				t.Fatal(err)
			}
		}
		if err := j.Snapshot(ctx, 1, []byte("state")); err != nil {
			t.Fatal(err)
		}
		if strings.Contains(x.script, "'2-0'") {
			x.says = "record 2 is missing"
		}
		s.Do("EVAL", x.script, "1", "gpupool:{"+name+"}:")
		err := j.Load(ctx, func(uint64, []byte) error { return nil }, func(uint64, []byte) error { return nil })
		if c := journal.CodeOf(err); c != journal.ErrCorrupt && c != journal.ErrVersion || !strings.Contains(err.Error(), x.says) {
			t.Errorf("%s: got %v, want %q", x.what, err, x.says)
		}
	}
}

func TestRisks(t *testing.T) {
	for _, x := range []struct {
		settings []string
		min      int
		want     string // "" = none
	}{
		{nil, 0, ""},
		{[]string{"appendonly", "no"}, 0, "keeps nothing on disk"},
		{[]string{"appendonly", "no", "save", "60 1"}, 0, "periodically"},
		{[]string{"appendfsync", "everysec"}, 0, "everysec"},
		{[]string{"appendfsync", "no"}, 0, "appendfsync no"},
		{[]string{"maxmemory-policy", "allkeys-lru", "maxmemory", "100mb"}, 0, "evict the journal"},
		{nil, 1, "has 0 replicas"},
		{[]string{"user", "pool on nopass ~* +@all -config"}, -1, "may not read"},
		{[]string{"user", "pool on nopass ~* +@all -config", "appendonly", "no"}, -1, "aof_enabled:0"},
	} {
		s := redistest.Start(t, x.settings...)
		url := s.URL()
		if x.min < 0 {
			url = fmt.Sprintf("redis://pool@127.0.0.1:%d", s.Port)
		}
		o := redis.Options{URL: url, MinReplicas: max(x.min, 0)}
		if x.min < 0 {
			o.PasswordFile = filepath.Join(t.TempDir(), "password")
			if err := os.WriteFile(o.PasswordFile, []byte("any\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		got, err := open(t, o).Risks(ctx)
		text := strings.Join(got, "\n")
		if err != nil || x.want == "" && text != "" || !strings.Contains(text, x.want) {
			t.Errorf("%v with %d replicas: got %q, %v; want %q", x.settings, x.min, text, err, x.want)
		}
		s.Stop(syscall.SIGKILL)
	}
}

// After a rollback, a follower waits for the leader to restore the lost records.
func TestFollowRestoredLog(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	o := redis.Options{URL: s.URL(), Lease: 3 * time.Second}
	a := lead(t, o)
	older := appendAndBackUp(t, s, a, "one")
	becomeLeader(t, a)
	appendAndBackUp(t, s, a, "two", "three")
	becomeLeader(t, a)

	f := open(t, o)
	_ = recordsOf(t, f)
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	received, ended := make(chan string, 100), make(chan error, 1)
	go func() {
		ended <- f.Follow(callCtx, 3, func(uint64, []byte) error { return errors.New("it began again") }, func(_ uint64, b []byte) error {
			received <- string(b)
			return nil
		})
	}()
	if _, err := a.Append(ctx, [][]byte{[]byte("four")}); err != nil {
		t.Fatal(err)
	}
	if got := <-received; got != "four" {
		t.Fatalf("received %q", got)
	}
	if _, err := a.Append(ctx, [][]byte{[]byte("five")}); err != nil { // This publishes that "four" is acknowledged.
		t.Fatal(err)
	}
	if got := <-received; got != "five" {
		t.Fatalf("received %q", got)
	}
	restore(t, s, older)
	s.Do("SET", "gpupool:{gpupool}:lease", "another 9 http://another", "PX", "1500") // a leader that has not noticed the rollback
	select {
	case err := <-ended:
		t.Fatalf("the follower ended: %v", err)
	case <-time.After(1500 * time.Millisecond):
	}
	becomeLeader(t, a)
	if _, err := a.Append(ctx, [][]byte{[]byte("six")}); err != nil {
		t.Fatal(err)
	}
	select {
	case got := <-received:
		if got != "six" {
			t.Fatalf("received %q", got)
		}
	case err := <-ended:
		t.Fatalf("the follower ended: %v", err)
	case <-time.After(2 * time.Minute):
		t.Fatal("received nothing")
	}
}

// A follower reloads when the log diverges.
func TestFollowDivergedLog(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	o := redis.Options{URL: s.URL(), Lease: 3 * time.Second}
	a := lead(t, o)
	older := appendAndBackUp(t, s, a, "one")
	becomeLeader(t, a)
	appendAndBackUp(t, s, a, "two")
	_ = a.Close()
	s.Do("HSET", metaKey, "acked", "1") // The follower must not learn that "two" was acknowledged, or it would refuse.

	f := open(t, o)
	_ = recordsOf(t, f)
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	received := make(chan string, 100)
	go f.Follow(callCtx, 2, func(seq uint64, _ []byte) error { //nolint:errcheck // cancelled
		received <- fmt.Sprint("reset ", seq)
		return nil
	}, func(_ uint64, b []byte) error {
		received <- string(b)
		return nil
	})
	restore(t, s, older)
	b := lead(t, o)
	if _, err := b.Append(ctx, [][]byte{[]byte("another"), []byte("more")}); err != nil {
		t.Fatal(err)
	}
	var all []string
	for want := []string{"reset 0", "one", "another", "more"}; !slices.Equal(all, want); {
		select {
		case got := <-received:
			if got == "reset 0" { // It may reload twice: for the rollback, and for the new leader.
				all = nil
			}
			all = append(all, got)
		case <-time.After(2 * time.Minute):
			t.Fatalf("received %q, want %q", all, want)
		}
	}
}
