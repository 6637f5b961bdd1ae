package rollout_test

import (
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/rollout"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

const period = 10 * time.Minute

// cluster is a real engine and journal in virtual time: static pools p and q with one GPU each.
type cluster struct {
	t       *testing.T
	cfg     engine.Config
	journal *memory.Journal
	w       *loop.Writer
	now     work.Time
	pools   []work.Pool
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	hosts, err := fake.ParseHosts("2x1xH100-80GB")
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, journal: memory.New(), now: work.TimeOf(time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)),
		pools: []work.Pool{{Name: "p", Mode: work.Static, Hosts: []string{hosts[0].Name}}, {Name: "q", Mode: work.Static}}}
	for _, m := range gpu.Builtin() {
		if m.Key == "H100-80GB" {
			c.cfg.Models = append(c.cfg.Models, gpu.NewGeometry(m))
		}
	}
	c.w = c.recovered()
	c.must(engine.SetPools{Pools: c.pools}, engine.Inventory{Site: "fake", Hosts: hosts},
		engine.SetTenant{Tenant: work.Tenant{Name: "a"}}, engine.SetTenant{Tenant: work.Tenant{Name: "b"}})
	return c
}

func (c *cluster) recovered() *loop.Writer {
	c.t.Helper()
	w, err := loop.Recover(c.t.Context(), c.cfg, c.journal, 7) // snapshots fall in the middle of rollouts
	if err != nil {
		c.t.Fatal(err)
	}
	return w
}

// do applies an event and carries out the commands that follow. After each one, a server that
// recovers from the journal must know the same rollout.
func (c *cluster) do(ev engine.Event) loop.Reply {
	c.t.Helper()
	b, err := c.w.Apply(c.t.Context(), c.now, ev)
	if err = errors.Join(err, c.w.Check()); err != nil {
		c.t.Fatal(err)
	}
	if live, recovered := c.w.Rollouts.Last(), c.recovered().Rollouts.Last(); !reflect.DeepEqual(live, recovered) {
		c.t.Fatalf("after %T the rollout is %+v, and %+v after a restart", ev, live, recovered)
	}
	reply := b.Replies[0]
	for _, want := range append([]work.Command(nil), b.Commands...) {
		if done := engine.SuccessEvent(want, want.GPUIDs); done != nil {
			c.do(done)
		}
	}
	return reply
}

func (c *cluster) must(events ...engine.Event) {
	c.t.Helper()
	for _, ev := range events {
		if err := c.do(ev).Err; err != nil {
			c.t.Fatalf("%T: %v", ev, err)
		}
	}
}

// pass lets one period go by, with ticks only at the deadlines that the writer asks for.
func (c *cluster) pass() {
	c.t.Helper()
	end := c.now.Add(period)
	for at, due := c.w.NextDeadline(); due && at <= end; at, due = c.w.NextDeadline() {
		c.now = at
		c.must(engine.Tick{})
	}
	c.now = end
}

func (c *cluster) submit(tenant, pool string, r work.Request) work.TaskID {
	c.t.Helper()
	reply := c.do(engine.Submit{Spec: work.Spec{Tenant: tenant, Pool: pool, Request: r, Command: []string{"x"}, TTL: -1}})
	if reply.Err != nil {
		c.t.Fatal(reply.Err)
	}
	return reply.Task
}

// expect checks the modes of p and q, and a part of the rollout's summary.
func (c *cluster) expect(p, q work.PoolMode, summary string) {
	c.t.Helper()
	got, pools := strings.Join(c.w.Rollouts.Last().Summary(c.now), "\n"), c.w.Engine.Pools()
	if pools[0].EffectiveMode != p || pools[1].EffectiveMode != q || !strings.Contains(got, summary) {
		c.t.Fatalf("the pools are %s and %s, want %s and %s; want %q in:\n%s", pools[0].EffectiveMode, pools[1].EffectiveMode, p, q, summary, got)
	}
}

// onTrial returns a cluster in which p has passed and q is on trial.
func onTrial(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t)
	c.must(rollout.Start{Pools: []string{"p", "q"}, Period: period, By: "ann"})
	c.expect(work.Static, work.Static, "measuring the baseline for another 10m")
	c.pass()
	c.expect(work.Dynamic, work.Static, "step 1 of 2 is on trial")
	c.pass()
	c.expect(work.Dynamic, work.Dynamic, "pool p: passed")
	return c
}

func TestPasses(t *testing.T) {
	c := onTrial(t)
	c.submit("a", "q", work.Request{GPUs: 1})
	c.pass()
	c.expect(work.Dynamic, work.Dynamic, "passed: all 2 steps passed")
	c.expect(work.Dynamic, work.Dynamic, "pool q: passed; before: nothing; on trial: 1 tasks waited 0s on average")
}

func TestLongerWaitsRollBack(t *testing.T) {
	c := onTrial(t)
	c.submit("a", "q", work.Request{GPUs: 1})
	c.submit("a", "q", work.Request{GPUs: 1}) // never starts
	c.pass()
	c.expect(work.Static, work.Static, "rolled back: pool q: tasks waited 5m on average, at most 10s was allowed")
}

func TestMoreFailuresRollBack(t *testing.T) {
	c := onTrial(t)
	for i := range 5 {
		id := c.submit("a", "q", work.Request{GPUs: 1})
		c.must(engine.ProcessExited{Owner: work.Owner{Task: id, Epoch: 1}, Exit: work.Exit{Code: i % 2}})
	}
	c.pass()
	c.expect(work.Static, work.Static, "rolled back: pool q: 2 of 5 tasks that ended failed, at most 5 % was allowed")
}

func TestByTenant(t *testing.T) {
	c := newCluster(t)
	c.must(rollout.Start{Pools: []string{"p"}, Tenants: []string{"a", "b"}, Period: period, By: "ann"})
	c.pass()
	for tenant, want := range map[string]int{"a": 143, "b": 1000} { // static rounds a seventh up to a whole GPU
		id := c.submit(tenant, "p", orPanic(work.ParseGPUs("1/7")))
		if got := c.recovered().Engine.Usage(tenant).Milli; got != want {
			t.Errorf("tenant %s holds %d thousandths of a GPU, want %d", tenant, got, want)
		}
		c.must(engine.ProcessExited{Owner: work.Owner{Task: id, Epoch: 1}})
	}
	c.pass()
	c.expect(work.Static, work.Static, "tenant a of pool p: passed")
	c.submit("b", "p", work.Request{GPUs: 1})
	c.submit("b", "p", work.Request{GPUs: 1}) // never starts
	c.pass()
	c.expect(work.Static, work.Static, "rolled back: tenant b of pool p: tasks waited 5m")
	if modes := c.w.Engine.Pools()[0].TenantModes; len(modes) > 0 {
		t.Errorf("after the rollback: %v", modes)
	}
}

func orPanic(r work.Request, err error) work.Request {
	if err != nil {
		panic(err)
	}
	return r
}

func TestEndsEarly(t *testing.T) {
	reconfigured := []work.Pool{{Name: "p", Mode: work.Static}, {Name: "q", Mode: work.Shadow}}
	for summary, x := range map[string]struct {
		event engine.Event
		p, q  work.PoolMode
	}{
		"rolled back: stopped by bob":               {rollout.Stop{By: "bob"}, work.Static, work.Static},
		"pool q: kept":                              {rollout.Stop{By: "bob", Keep: true}, work.Dynamic, work.Dynamic},
		"rolled back: bob set pool q to dynamic":    {engine.SetMode{Pool: "q", Mode: work.Dynamic, By: "bob"}, work.Static, work.Dynamic},
		"rolled back: the guard of pool p: unwell":  {engine.SetMode{Pool: "p", Mode: work.Static, By: engine.ByThrashGuard, Reason: "unwell"}, work.Static, work.Static},
		"rolled back: the configuration of pool q ": {engine.SetPools{Pools: reconfigured}, work.Static, work.Shadow},
	} {
		c := onTrial(t)
		c.must(engine.SetPools{Pools: c.pools}, x.event) // the same configuration, as at every start, ends nothing
		c.expect(x.p, x.q, summary)
	}
}

func TestRefusals(t *testing.T) {
	c := newCluster(t)
	c.must(engine.SetMode{Pool: "q", Mode: work.Dynamic, By: "ann"})
	p := []string{"p"}
	for want, ev := range map[string]engine.Event{
		"no rollout is in progress": rollout.Stop{},
		"exactly one pool":          rollout.Start{Pools: []string{"p", "q"}, Tenants: []string{"a"}},
		`tenant "x" not found`:      rollout.Start{Pools: p, Tenants: []string{"x"}},
		"needs pools":               rollout.Start{},
		"cannot be rolled out":      rollout.Start{Pools: p, Mode: work.Static},
		"expected 1m to":            rollout.Start{Pools: p, Period: time.Second},
		"is out of range":           rollout.Start{Pools: p, Period: math.MaxInt64},
		"got 0.5 and 0.05":          rollout.Start{Pools: p, MaxWaitRatio: 0.5},
		"got 1.2 and NaN":           rollout.Start{Pools: p, MaxMoreFailures: math.NaN()},
		`pool "x" not found`:        rollout.Start{Pools: []string{"x"}},
		"pool p is named twice":     rollout.Start{Pools: []string{"p", "p"}},
		"pool q is already dynamic": rollout.Start{Pools: []string{"p", "q"}},
	} {
		if err := c.do(ev).Err; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	c.must(rollout.Start{Pools: p, By: "ann"})
	if err := c.do(rollout.Start{Pools: p}).Err; err == nil || !strings.Contains(err.Error(), "started by ann") {
		t.Errorf("a second rollout: %v", err)
	}
}

func TestDamagedRecords(t *testing.T) {
	for _, x := range [][2]string{{"rollout.step", `{"step":0}`}, {"rollout.ended", `{}`}, {"rollout.began", `{"rollout":{"at":3}}`}, {"rollout.began", `7`}} {
		if err := new(rollout.Controller).Observe(nil, 0, engine.Opaque{Name: x[0], Body: []byte(x[1])}); err == nil {
			t.Errorf("%s was accepted", x)
		}
	}
}
