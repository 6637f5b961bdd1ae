package api_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/server/retention"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// world is an in-process server with a real event loop, fake GPUs, a scripted runner, and clients for three
// callers.
type world struct {
	t       testing.TB
	journal *memory.Journal
	audit   *audit.Log
	secrets secrets.Store
	drv     *fake.Driver
	runs    *members
	config  api.Config
	handler http.Handler
	host    *loop.Loop
	stop    func() // stops the loop and waits for it
	change  func(*api.Config)

	ownFloor bool

	url               string
	adminToken        string
	aliceToken        string
	bobToken          string
	admin, alice, bob *client.Client
}

type options struct {
	shape string      // of the cluster; default 2x8xH100-80GB
	pools []work.Pool // default one named main

	change func(*api.Config) // changes how the API is wired

	ownFloor bool // the test sets the floor and submits workers, so the model endpoint must not run
}

// start makes a world behind an HTTP server.
func start(t testing.TB, o options) *world {
	w := build(t, o)
	srv := httptest.NewServer(w.handler)
	t.Cleanup(srv.Close)
	w.url = srv.URL
	w.admin = w.client(w.adminToken)
	for _, name := range []string{"alice", "bob"} {
		_, err := w.admin.PutTenant(t.Context(), name, apitype.TenantSpec{})
		ok(t, err)
	}
	w.aliceToken, w.bobToken = w.token("alice"), w.token("bob")
	w.alice, w.bob = w.client(w.aliceToken), w.client(w.bobToken)
	return w
}

// build makes a world without a network.
func build(t testing.TB, o options) *world {
	if o.shape == "" {
		o.shape = "2x8xH100-80GB"
	}
	if o.pools == nil {
		o.pools = []work.Pool{{Name: "main", Mode: work.Dynamic}}
	}
	hosts, err := fake.ParseHosts(o.shape)
	ok(t, err)
	w := &world{t: t, journal: memory.New(), secrets: secrets.Store{Dir: t.TempDir()}, runs: newMembers(), adminToken: newAdminToken(t)}
	w.audit, err = audit.Open(t.TempDir(), audit.Options{})
	ok(t, err)
	t.Cleanup(func() { ok(t, w.audit.Close()) })
	w.drv, err = fake.New(hosts, gpu.Builtin(), fake.Options{Times: fake.Times{SetMIG: -1, SetMIGSlow: -1, Create: -1, Destroy: -1, Whole: -1, Share: -1}})
	ok(t, err)
	w.change, w.ownFloor = o.change, o.ownFloor
	w.run()
	_, err = w.host.Apply(context.Background(), engine.SetPools{Pools: o.pools})
	ok(t, err)
	w.poll("every host is up", func() bool {
		up := 0
		w.host.Inspect(func(e *engine.Engine) {
			for _, h := range e.Hosts() {
				if h.Up {
					up++
				}
			}
		})
		return up == len(hosts)
	})
	return w
}

// geometries computes the geometry of every GPU model once, because that is slow under the race detector.
var geometries = sync.OnceValue(func() (all []*gpu.Geometry) {
	for _, m := range gpu.Builtin() {
		all = append(all, gpu.NewGeometry(m))
	}
	return all
})

func newAdminToken(t testing.TB) string {
	t.Helper()
	return api.NewAdminToken()
}

// run starts an event loop and an API handler on the world's journal.
func (w *world) run() {
	log := slog.New(slog.DiscardHandler)
	h, err := loop.Open(context.Background(), loop.Config{Engine: engine.Config{Models: geometries()}, Journal: w.journal, Log: log,
		Sites: map[string]site.Site{"fake": local.New(w.drv, w.runs, local.Options{PollInterval: 20 * time.Millisecond, Log: log})}})
	ok(w.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	_, ended := h.Start(ctx)
	w.host = h
	w.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; !errors.Is(err, errInjected) {
			ok(w.t, err)
		}
	})
	w.t.Cleanup(w.stop)
	cfg := api.Config{Loop: h, Logs: w.runs, TaskIO: w.runs, Admin: fixedAdmin(w.adminToken), Version: "test", URL: "http://here", Hardware: "fake GPUs", Log: log, Audit: w.audit, Secrets: w.secrets, UploadMiB: 1}
	cfg.Metrics, cfg.CheckDisk, cfg.ReleaseShell = http.NotFoundHandler(), func(bool) error { return nil }, func(string, string) {}
	cfg.Files = &retention.Files{RunDir: w.t.TempDir(), WorkDir: w.t.TempDir(), OutputDir: w.t.TempDir()}
	cfg.CheckContainer, cfg.CheckWebhook = func(work.Container) error { return nil }, func(string) error { return nil }
	requests, err := modelhistory.OpenLog(w.t.TempDir(), log)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = requests.Close() })
	cfg.Models = serving.New(serving.Options{Requests: requests, Loop: h, Programs: w.runs, WorkerCommand: []string{"worker"}, Log: log})
	if !w.ownFloor {
		go cfg.Models.Run(ctx)
	}
	if w.change != nil {
		w.change(&cfg)
	}
	w.config = cfg
	w.handler = api.New(cfg)
}

// fixedAdmin is an admin token that cannot be rotated, like one that systemd hands over.
type fixedAdmin string

func (a fixedAdmin) Hashes(time.Time) []string { return []string{api.HashToken(string(a))} }

func (fixedAdmin) Rotate(time.Time) (string, error) {
	return "", work.Conflictf("the admin token is a credential")
}

func (w *world) client(token string) *client.Client {
	c, err := client.New(w.url, token)
	ok(w.t, err)
	return c
}

func (w *world) token(tenant string) string {
	x, err := w.admin.MakeToken(w.t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: tenant})
	ok(w.t, err)
	return x.Token
}

// role makes a token of a role.
func (w *world) role(role, tenant string, readOnly bool) string {
	w.t.Helper()
	x, err := w.admin.MakeToken(w.t.Context(), apitype.TokenSpec{Name: "test", Role: role, Tenant: tenant, ReadOnly: readOnly})
	ok(w.t, err)
	return x.Token
}

// submit submits a task.
func (w *world) submit(c *client.Client, s apitype.TaskSpec) apitype.Task {
	w.t.Helper()
	if s.Command == nil {
		s.Command = []string{"work"}
	}
	task, err := c.Submit(w.t.Context(), s, "")
	ok(w.t, err)
	return task
}

// running submits a task and waits until it runs.
func (w *world) running(c *client.Client, s apitype.TaskSpec) apitype.Task {
	w.t.Helper()
	task := w.submit(c, s)
	defer func() {
		if w.t.Failed() {
			w.t.Logf("task %d is %s: %s", task.ID, task.State, task.Reason.Message)
		}
	}()
	w.poll("the task runs", func() bool {
		var err error
		task, err = c.Task(w.t.Context(), task.ID)
		ok(w.t, err)
		return task.State == "running"
	})
	return task
}

// held requests a lease and waits until it is granted.
func (w *world) held(c *client.Client, s apitype.LeaseSpec) apitype.Lease {
	w.t.Helper()
	l, err := c.CreateLease(w.t.Context(), s, "")
	ok(w.t, err)
	l, err = c.WaitLease(w.t.Context(), l.ID, time.Minute)
	ok(w.t, err)
	if l.State != "running" {
		w.t.Fatalf("lease is %+v, want it held", l)
	}
	return l
}

// finish ends a member of a running task.
func (w *world) finish(t apitype.Task, member, code int) {
	w.runs.end(runner.ID{Task: t.ID, Epoch: t.Epoch, Member: member}, runner.Exit{Code: code})
}

// print writes to the output of a member.
func (w *world) print(t apitype.Task, text string) {
	w.runs.print(runner.ID{Task: t.ID, Epoch: t.Epoch}, text)
}

func (w *world) poll(what string, done func() bool) {
	w.t.Helper()
	for end := time.Now().Add(2 * time.Minute); !done(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			w.t.Fatalf("timed out after two minutes waiting until %s", what)
		}
	}
}

// response is a raw HTTP response.
type response struct {
	status int
	header http.Header
	body   string
}

// call makes a raw request; header pairs follow the body.
func (w *world) call(token, method, path, body string, header ...string) response {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), 2*time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, w.url+path, strings.NewReader(body))
	ok(w.t, err)
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := http.DefaultClient.Do(req)
	ok(w.t, err)
	defer resp.Body.Close()
	a := response{status: resp.StatusCode, header: resp.Header}
	if resp.Header.Get("Content-Type") == "text/event-stream" {
		return a // The stream never ends.
	}
	b, err := io.ReadAll(resp.Body)
	ok(w.t, err)
	a.body = string(b)
	return a
}

func ok(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// all collects an iterator.
func all[T any](t testing.TB, seq func(func(T, error) bool)) []T {
	t.Helper()
	var out []T
	for x, err := range seq {
		ok(t, err)
		out = append(out, x)
	}
	return out
}

// refused requires an error with the given code, and returns its message.
func refused(t testing.TB, err error, code work.Code) string {
	t.Helper()
	e, is := err.(*client.Error) //nolint:errorlint // methods of the client return it as it is
	if !is || e.Code != code || e.Detail == "" {
		t.Fatalf("got error %#v, want code %s", err, code)
	}
	return e.Detail
}

// members is a fake runner whose output and exits the test controls.
type members struct {
	local.Runner // nil; its other methods are not called

	mu      sync.Mutex
	byID    map[runner.ID]*member
	banner  string        // the first output of each member
	gate    chan struct{} // if set, starts wait until it is closed
	changed chan struct{} // closed and replaced at every change

	beside func(context.Context) *runner.Session // implements Exec; optional
	hungUp atomic.Int32                          // connections of Dial that have ended
}

type member struct {
	out  []byte
	in   []byte // the input received
	eof  bool   // the input was closed
	cut  bool   // by a broken connection
	exit *runner.Exit

	merged bool // out has standard error mixed in
}

func newMembers() *members {
	return &members{byID: map[runner.ID]*member{}, changed: make(chan struct{})}
}

// change modifies a member and wakes the waiters.
func (r *members) change(id runner.ID, f func(*member)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.byID[id]
	if m == nil {
		m = &member{}
		r.byID[id] = m
	}
	f(m)
	close(r.changed)
	r.changed = make(chan struct{})
}

// see returns a copy of a member, and a channel that is closed at the next change.
func (r *members) see(id runner.ID) (out []byte, exit *runner.Exit, known bool, changed chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m := r.byID[id]; m != nil {
		return m.out, m.exit, true, r.changed
	}
	return nil, nil, false, r.changed
}

func (r *members) print(id runner.ID, text string) {
	r.change(id, func(m *member) { m.out = append(m.out, text...) })
}

func (r *members) end(id runner.ID, exit runner.Exit) {
	r.change(id, func(m *member) {
		if m.exit == nil {
			m.exit = &exit
		}
	})
}

func (r *members) Start(_ context.Context, s runner.Spec) error {
	if r.gate != nil {
		<-r.gate
	}
	r.change(s.ID, func(m *member) {
		if m.out == nil && s.Command[0] != "silent" {
			m.out = fmt.Appendf(nil, "%sstarted %s\n", r.banner, s.ID)
		}
	})
	return nil
}

func (r *members) Stop(_ context.Context, id runner.ID, _ time.Duration, _ string) error {
	if _, _, known, _ := r.see(id); known {
		r.end(id, runner.Exit{Code: 143, Signal: "SIGTERM"})
	}
	return nil
}

func (r *members) Wait(ctx context.Context, id runner.ID) (runner.Status, error) {
	for {
		_, exit, known, changed := r.see(id)
		if !known {
			exit = &runner.Exit{LostReason: "not known"}
		}
		if exit != nil {
			return runner.Status{ID: id, State: runner.Exited, Exit: exit}, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return runner.Status{}, ctx.Err()
		}
	}
}

func (r *members) List(context.Context) ([]runner.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []runner.Status
	for id := range r.byID {
		out = append(out, runner.Status{ID: id})
	}
	return out, nil
}

func (r *members) Forget(context.Context, runner.ID) error { return nil }

func (r *members) Suspend(_ context.Context, id runner.ID) error {
	if _, exit, known, _ := r.see(id); !known || exit != nil {
		return fmt.Errorf("%s does not run", id)
	}
	return nil
}

func (r *members) Resume(ctx context.Context, id runner.ID, _, _ []string) error {
	return r.Suspend(ctx, id)
}

func (r *members) Logs(ctx context.Context, id runner.ID, o runner.LogOptions) (runner.Log, error) {
	out, _, known, _ := r.see(id)
	if !known {
		return nil, fs.ErrNotExist
	}
	from := int(o.From)
	if lines := bytes.SplitAfter(out, []byte("\n")); o.Tail > 0 && len(lines)-1 > o.Tail {
		from = len(bytes.Join(lines[:len(lines)-1-o.Tail], nil))
	}
	return &logReader{ctx: ctx, r: r, id: id, at: from, follow: o.Follow}, nil
}

func (r *members) OutputFiles(context.Context, runner.ID) (io.ReadCloser, error) {
	return nil, fs.ErrNotExist
}

type logReader struct {
	ctx    context.Context
	r      *members
	id     runner.ID
	at     int
	last   int
	follow bool
}

func (l *logReader) Read(b []byte) (int, error) {
	for {
		out, exit, _, changed := l.r.see(l.id)
		if n := copy(b, out[l.at:]); n > 0 {
			l.last, l.at = l.at, l.at+n
			return n, nil
		}
		if !l.follow || exit != nil {
			return 0, io.EOF
		}
		select {
		case <-changed:
		case <-l.ctx.Done():
			return 0, l.ctx.Err()
		}
	}
}

func (l *logReader) Close() error { return nil }

func (l *logReader) LastReadPosition() (int64, bool) { return int64(l.last), false }

func (l *logReader) Merged() (merged bool) {
	l.r.mu.Lock()
	defer l.r.mu.Unlock()
	m := l.r.byID[l.id]
	return m != nil && m.merged
}

func (r *members) Status(id runner.ID) (runner.Status, error) {
	return runner.Status{ID: id, State: runner.Running}, nil
}

// ValidateContainer accepts every image.
func (*members) ValidateContainer(work.Container) error { return nil }
