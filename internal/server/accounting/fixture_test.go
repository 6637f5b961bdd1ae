package accounting

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func testConfig() engine.Config {
	cfg := engine.Config{KeepEnded: 20}
	for _, m := range gpu.Builtin() {
		if m.Key == "H100-80GB" || m.Key == "T4" {
			cfg.Models = append(cfg.Models, gpu.NewGeometry(m))
		}
	}
	return cfg
}

// fixture is an engine and its ledger, with a site that completes every command at once.
type fixture struct {
	t   testing.TB
	e   *engine.Engine
	b   *Ledger
	now work.Time
	err error // the first error from Check, if t is nil

	fails work.Action // the site fails commands of this kind
}

// noon is 12:00 on day 20,000.
const noon = work.Time(20_000*24*time.Hour + 12*time.Hour)

func newFixture(t testing.TB, pools ...work.Pool) *fixture {
	d := &fixture{t: t, e: engine.New(testConfig()), now: noon}
	d.b = NewLedger(d.e)
	if pools == nil {
		pools = []work.Pool{{Name: "main", Mode: work.Dynamic, TTL: -1}}
	}
	d.do(engine.SetPools{Pools: pools})
	d.do(engine.SetTenant{Tenant: work.Tenant{Name: "a"}})
	d.do(engine.SetTenant{Tenant: work.Tenant{Name: "b"}})
	return d
}

// hosts replaces the inventory.
func (d *fixture) hosts(hosts ...gpu.HostInfo) *fixture {
	d.do(engine.Inventory{Site: "test", Hosts: hosts})
	return d
}

func host(name string, gpus ...string) gpu.HostInfo {
	h := gpu.HostInfo{Name: name, CPUMilli: 64000, MemMiB: 512 << 10}
	for _, id := range gpus {
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: id, Model: "H100-80GB"})
	}
	return h
}

func (d *fixture) do(ev engine.Event) work.TaskID {
	out := d.e.Step(d.now, ev)
	id := out.Task
	if out.Err != nil && d.t != nil {
		d.t.Helper()
		d.t.Fatalf("%T: %v", ev, out.Err)
	}
	due := append([]work.Command(nil), out.Commands...)
	for _, fall := range d.b.TakeStaticFallbacks() {
		d.do(fall)
	}
	for _, c := range due {
		if c.Action == d.fails {
			d.do(engine.FailureEvent(c, "it cannot be done"))
		} else if ev := engine.SuccessEvent(c, c.GPUIDs); ev != nil {
			d.do(ev)
		} else if c.Action == work.Stop {
			d.do(engine.ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}})
		}
	}
	if err := d.b.Check(); err != nil {
		if d.t != nil {
			d.t.Helper()
			d.t.Fatalf("after %T: %v", ev, err)
		}
		if d.err == nil {
			d.err = err
		}
	}
	return id
}

func (d *fixture) after(p time.Duration) *fixture {
	d.now = d.now.Add(p)
	return d
}

func (d *fixture) submit(tenant string, r work.Request) work.TaskID {
	return d.do(engine.Submit{Spec: work.Spec{Tenant: tenant, Pool: "main", Request: r, Command: []string{"x"}, TTL: -1}})
}

// restart takes a snapshot and restores from it.
func (d *fixture) restart() {
	d.t.Helper()
	snapshot, err := d.snapshot()
	if err != nil {
		d.t.Fatal(err)
	}
	d.restore(snapshot)
}

func (d *fixture) restore(snapshot []byte) {
	d.t.Helper()
	var err error
	if d.e, err = engine.Restore(testConfig(), snapshot); err == nil {
		d.b, err = Restore(d.e, snapshot)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	d.do(engine.Tick{})
}

// want compares the whole pool's days with those that are expected.
func (d *fixture) want(days ...Day) {
	d.t.Helper()
	d.do(engine.Tick{})
	if diff := cmp.Diff(days, d.b.Days(0, 1<<30)[0].Total, cmpopts.EquateEmpty()); diff != "" {
		d.t.Errorf("usage (-want +got):\n%s", diff)
	}
}

// use reports a utilization sample that ends now.
func (d *fixture) use(id work.TaskID, took time.Duration, compute float64) {
	if t := d.e.Task(id); t != nil {
		d.do(engine.Usage{Samples: []engine.UsageSample{{Owner: work.Owner{Task: id, Epoch: t.Epoch}, Period: took, Compute: compute, MemMiB: 2480}}})
	}
}

// randomEvent applies a random user, operator or hardware event.
func (d *fixture) randomEvent(r *rand.Rand) {
	d.after(time.Duration(r.IntN(90)) * time.Second)
	id := work.TaskID(1 + r.IntN(max(1, int(d.e.LastTask()))))
	switch r.IntN(18) {
	case 0, 1, 2, 3:
		all := []work.Request{{GPUs: 1}, {GPUs: 1}, {GPUs: 2}, {Milli: 300}, {Milli: 143}, {GPUs: 1, Members: 2}, {CPUMilli: 1000}, {Milli: 400, Isolation: work.IsolationShared}}
		d.do(engine.Submit{Spec: work.Spec{Tenant: []string{"a", "b"}[r.IntN(2)], Pool: []string{"main", "rest"}[r.IntN(2)], Command: []string{"x"}, Request: all[r.IntN(len(all))],
			Class: []work.Class{work.Training, work.Interactive}[r.IntN(2)], Elastic: work.Elastic{OnIdle: work.IdlePark, OnResize: work.ResizeRestart}}})
	case 4, 5, 6, 7, 8:
		d.after(10*time.Second).use(id, 10*time.Second, []float64{0, 0, 0.9, -1}[r.IntN(4)])
	case 9:
		d.do(engine.Park{Task: id, By: "ann"})
	case 10:
		d.do(engine.Wake{Task: id, By: "ann"})
	case 11:
		d.do(engine.Cancel{Task: id, By: "ann"})
	case 12:
		d.do(engine.Requeue{Task: id, By: "ann"})
	case 13:
		d.do(engine.SetMode{Pool: "main", Mode: work.Modes()[r.IntN(3)], By: "ann"})
	case 14:
		if t := d.e.Task(id); t != nil && t.State == work.StateRunning {
			d.do(engine.ProcessExited{Owner: work.Owner{Task: id, Epoch: t.ProcessEpoch()}})
		}
	case 15:
		all := []gpu.HostInfo{host("h0", "0", "1", "2"), host("h1", "3", "4"), host("h2", "5")}
		d.hosts(all[:1+r.IntN(3)]...)
	case 16:
		d.fails = []work.Action{"", "", work.CreateSlices, work.Free, work.Suspend}[r.IntN(5)]
	case 17:
		d.do(engine.SetPools{Pools: []work.Pool{{Name: []string{"main", "lab"}[r.IntN(2)], Hosts: []string{"h0", "h1"}, Mode: work.Dynamic},
			{Name: "rest", Mode: work.Shadow, BacklogThreshold: 1, BorrowFrom: []string{"main"}}}})
	}
}

// checkHistory runs a random history across midnight. mutate, if not nil, is called after each fact.
func checkHistory(seed uint64, mutate func(*Ledger, engine.Fact)) error {
	_, err := runHistory(seed, mutate)
	return err
}

func runHistory(seed uint64, mutate func(*Ledger, engine.Fact)) (*fixture, error) {
	r := rand.New(rand.NewPCG(seed, 1))
	d := newFixture(nil, work.Pool{Name: "main", Hosts: []string{"h0", "h1"}, Mode: work.Dynamic}, work.Pool{Name: "rest", Mode: work.Shadow, BacklogThreshold: 1, BorrowFrom: []string{"main"}})
	d.now = noon.Add(12*time.Hour - 20*time.Minute)
	reference := newRecount(d.e)
	d.e.Follow(func(f engine.Fact) {
		d.b.observe(f)
		reference.add(f)
		if mutate != nil {
			mutate(d.b, f)
		}
	})
	d.hosts(host("h0", "0", "1", "2"), host("h1", "3", "4"))
	for range 80 {
		d.randomEvent(r)
	}
	if d.err == nil {
		d.err = reference.compare(d.b)
	}
	if d.err == nil && mutate == nil {
		_, d.err = d.snapshot()
	}
	return d, d.err
}

// snapshot takes a snapshot and checks that it round-trips.
func (d *fixture) snapshot() ([]byte, error) {
	snapshot, err := d.e.Snapshot()
	if err == nil {
		snapshot, err = d.b.State().AddTo(snapshot)
	}
	if err != nil {
		return nil, err
	}
	return snapshot, checkRoundTrip(snapshot)
}

// checkRoundTrip checks that restoring a snapshot and saving it gives the same accounting data.
func checkRoundTrip(snapshot []byte) error {
	e, err := engine.Restore(testConfig(), snapshot)
	if err != nil {
		return err
	}
	b, err := Restore(e, snapshot)
	if err != nil {
		return err
	}
	var was struct{ Books json.RawMessage }
	if err := json.Unmarshal(snapshot, &was); err != nil {
		return err
	}
	is, err := json.Marshal(b.State())
	if err == nil && !bytes.Equal(is, was.Books) {
		err = fmt.Errorf("the ledger changed in a round trip:\nwas %s\nis  %s", was.Books, is)
	}
	return err
}
