package metrics

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// world is an engine in virtual time that feeds a Metrics. The test plays the site.
type world struct {
	t     testing.TB
	m     *Metrics
	books *accounting.Ledger
	f     *loop.AsyncWatcher // delivers to m
	cfg   engine.Config
	e     *engine.Engine
	now   work.Time
	seq   uint64
	out   []work.Command // pending commands
}

const second = work.Time(time.Second)

func newWorld(t testing.TB, gpus, perPool, tenants int) *world {
	var cfg engine.Config
	cfg.AllocTimeout = -1
	for _, m := range gpu.Builtin() {
		if m.Key == "H100-80GB" {
			cfg.Models = append(cfg.Models, gpu.NewGeometry(m))
		}
	}
	w := &world{t: t, m: New(Options{Version: "test"}, lifecycle.NewTracker()), cfg: cfg, e: engine.New(cfg), now: work.TimeOf(time.Now().Add(-time.Hour))}
	w.m.tasks.Seed(w.e)
	w.f, w.books = loop.NewAsyncWatcher(w.m, w.m.tasks), accounting.NewLedger(w.e)
	var pools []work.Pool
	inv := engine.Inventory{Site: "fake"}
	for h := range gpus / 8 {
		pool := h * 8 / perPool
		if pool == len(pools) {
			pools = append(pools, work.Pool{Name: fmt.Sprintf("p%d", pool), Mode: work.Dynamic, Hosts: []string{fmt.Sprintf("p%d-*", pool)}})
		}
		info := gpu.HostInfo{Name: fmt.Sprintf("p%d-%d", pool, h), Driver: "fake", CPUMilli: 128_000, MemMiB: 1 << 20}
		for g := range 8 {
			info.GPUs = append(info.GPUs, gpu.GPUInfo{ID: fmt.Sprintf("GPU-fake-%05d-%d", h, g), Model: "H100-80GB"})
		}
		inv.Hosts = append(inv.Hosts, info)
	}
	w.tell(engine.SetPools{Pools: pools})
	for i := range tenants {
		w.tell(engine.SetTenant{Tenant: work.Tenant{Name: fmt.Sprintf("t%d", i), LimitGPUs: 1000, GuaranteeGPUs: 1}})
	}
	w.tell(inv)
	return w
}

// read delivers all commits and returns the Metrics.
func (w *world) read() *Metrics {
	w.f.Drain()
	return w.m
}

// do applies an event and passes the commit to the watcher.
func (w *world) do(ev engine.Event) (work.TaskID, error) {
	w.t.Helper()
	out := w.e.Step(w.now, ev)
	c := loop.Commit{At: w.e.Now(), Requests: 1, StepTime: time.Microsecond, StoreTime: time.Millisecond}
	for _, f := range out.Facts {
		w.seq++
		c.Events = append(c.Events, loop.Event{Seq: w.seq, At: c.At, Fact: f, Task: engine.TaskOf(f)})
	}
	if out.Err != nil {
		c.Refused = append(c.Refused, loop.Refusal{Event: ev, Err: out.Err})
	}
	w.out = append(w.out, out.Commands...)
	w.f.Commit(c)
	return out.Task, out.Err
}

// tell is do for events that may be rejected.
func (w *world) tell(ev engine.Event) {
	w.t.Helper()
	w.do(ev) //nolint:errcheck // see above
}

// answer completes the commands that pick selects, until none is left.
func (w *world) answer(pick func(work.Command) bool) {
	for again := true; again; {
		again = false
		due := w.out
		w.out = nil
		for _, c := range due {
			if !pick(c) {
				w.out = append(w.out, c)
				continue
			}
			again = true
			if ev := engine.SuccessEvent(c, c.GPUIDs); ev != nil {
				w.tell(ev)
			} else if c.Action == work.Stop {
				w.tell(engine.ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}})
			}
		}
	}
}

func all(work.Command) bool { return true }

// show publishes a view in which every slice has the given utilisation.
func (w *world) show(compute float64) {
	v := &loop.View{At: w.e.Now(), Pools: w.e.Pools(), Loans: w.books.LoanBalances(), Models: map[string]*gpu.Geometry{}}
	for _, h := range w.e.Hosts() {
		v.Hosts = append(v.Hosts, loop.HostView{Name: h.Info.Name, Pool: h.Pool, Up: h.Up})
	}
	var samples []driver.Sample
	for _, g := range w.e.GPUs() {
		v.Models[g.Model] = w.e.Cluster().Geometry(g.Number)
		operator, own := w.e.VerdictsOn(g.Number)
		v.GPUs = append(v.GPUs, loop.GPUView{ID: g.ID, Model: g.Model, Host: g.Host, Health: g.Health, Mode: g.Mode, MIGUnits: g.Mask, Milli: g.AllocatedMilli, OperatorVerdict: operator, DriverVerdict: own, FirstSlice: len(v.Slices), SliceCount: len(g.Allocations)})
		for _, x := range g.Allocations {
			v.Slices = append(v.Slices, loop.SliceView{Owner: x.Owner, Mode: x.Slice.Mode, Profile: x.Slice.Profile, Milli: x.Slice.Milli})
			samples = append(samples, driver.Sample{GPUID: g.ID, Owner: x.Owner, Compute: compute, MemMiB: 1024})
		}
	}
	v.Samples = append(v.Samples, samples)
	for _, t := range w.e.Tenants() {
		v.Tenants = append(v.Tenants, loop.TenantView{Name: t.Name, AllocatedMilliGPU: w.e.Usage(t.Name).Milli, LimitGPUs: t.LimitGPUs, GuaranteeGPUs: t.GuaranteeGPUs})
	}
	w.f.Published(v)
}

// scrape returns the metrics in the text format.
func (m *Metrics) scrape(t testing.TB, accept string) string {
	t.Helper()
	r := httptest.NewRequestWithContext(context.Background(), http.MethodGet, "/metrics", http.NoBody)
	if accept != "" {
		r.Header.Set("Accept", accept)
	}
	rec := httptest.NewRecorder()
	m.Handler().ServeHTTP(rec, r)
	if rec.Code != http.StatusOK {
		t.Fatalf("status %d: %s", rec.Code, rec.Body)
	}
	return rec.Body.String()
}

// has checks that lines are in a scrape.
func (w *world) has(lines ...string) {
	w.t.Helper()
	got := w.read().scrape(w.t, "")
	for _, l := range lines {
		if !strings.Contains(got, "\n"+l+"\n") {
			name, _, _ := strings.Cut(l, "{")
			name, _, _ = strings.Cut(name, " ")
			w.t.Errorf("there is no line\n  %s\namong\n  %s", l, strings.Join(grep(got, name), "\n  "))
		}
	}
}

func grep(text, start string) (out []string) {
	for l := range strings.Lines(text) {
		if strings.HasPrefix(l, start) {
			out = append(out, strings.TrimSpace(l))
		}
	}
	return out
}

func spec(tenant int, gpus string) work.Spec {
	r, err := work.ParseGPUs(gpus)
	if err != nil {
		panic(err)
	}
	return work.Spec{Tenant: fmt.Sprintf("t%d", tenant), Pool: "p0", Priority: work.Normal, Request: r, Command: []string{"x"}, TTL: 2 * time.Hour}
}

// seeded is a Metrics that starts from a journal, as after a restart.
func seeded(t testing.TB, o Options, cfg engine.Config, j *memory.Journal) *Metrics {
	t.Helper()
	h, err := loop.Open(context.Background(), loop.Config{Engine: cfg, Journal: j, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	m := New(o, lifecycle.NewTracker())
	h.Inspect(m.tasks.Seed)
	m.Seed(h.View())
	return m
}
