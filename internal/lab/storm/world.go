package storm

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Fault names a kind of fault.
type Fault string

// world is one history: everything outside the server, which comes and goes.
type world struct {
	plan plan
	pcg  rand.PCG
	rng  *rand.Rand // of the step that is played
	cfg  engine.Config
	now  work.Time
	skew time.Duration // of the server's clock

	hosts    []gpu.HostInfo
	driver   *fake.Driver
	machines *machines
	disk     *disk
	journal  journal.Journal // the disk, as servers see it
	newHands func() hands
	away     map[string]bool
	broken   map[string]bool
	cutOff   [2]bool // driver, runner: calls do not come back

	srv     *server // nil: it is down
	hands   hands   // of the last server
	clients clients
	truth   truth
	ledger  *engine.Ledger
	log     *strings.Builder // nil: not kept
	hooks   hooks

	seen *engine.Inventory // what is delivered now

	gentle bool // nothing fails now
	healed bool // nothing fails any more, and what failed before has had its effects
	every  int  // facts between snapshots

	outcome // so far
}

// hooks are where mutation tests plant bugs, beside world.journal and world.newHands. All are zero in a real storm.
type hooks struct {
	answer      func(engine.Event) engine.Event // replaces an answer; nil drops it
	command     func(work.Want) bool            // false drops a command
	beforeApply func([]engine.Event)
	afterApply  func()
	skipCompare bool // whole states are not compared, so that another check must find the bug
}

// violation is something that must always hold and did not.
type violation struct {
	kind string // "invariant", "replay", "lost", "doubled", "untrue", "leaked", "stuck", "undecided", "panic", "recovery", "broken"
	what string
}

// fail ends the simulation with a violation, as t.Fatal ends a test: it unwinds to play.
func fail(kind, format string, args ...any) {
	panic(&violation{kind, fmt.Sprintf(format, args...)})
}

// check fails with a violation of that kind unless err is nil.
func check(kind string, err error) {
	if err != nil {
		fail(kind, "%v", err)
	}
}

// models are those of the GPUs in a storm. Their tables are read only.
var models = sync.OnceValue(func() []*gpu.Geometry { return sim.Geometries("H100-80GB", "T4") })

// begins is when histories begin: when those in testdata/scenarios do.
var begins = work.TimeOf(time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC))

// setUp draws the cluster and its settings.
func (w *world) setUp() {
	w.rng = rand.New(&w.pcg)
	w.pcg.Seed(w.plan.seed, 4)
	w.every = 10 + w.rng.IntN(100)
	for i := range 2 + w.rng.IntN(2) {
		h := workload.Host{Name: fmt.Sprintf("h%d", i), GPUs: 1 + w.rng.IntN(4), Model: "H100-80GB", CPUMilli: 16000, MemoryMiB: 64 << 10}
		if w.plan.temper.idle {
			h.CPUMilli, h.MemoryMiB = 64000, 512<<10
		}
		if i == 2 {
			h.Model = "T4"
		}
		w.hosts = append(w.hosts, sim.FakeHost(h))
	}
	var err error
	none := fake.Times{SetMIG: -1, SetMIGSlow: -1, Create: -1, Destroy: -1, Whole: -1, Share: -1}
	w.driver, err = fake.New(w.hosts, gpu.Builtin(), fake.Options{Times: none})
	check("broken", err)
	w.machines = &machines{driver: w.driver, members: map[runner.ID]*member{}}
	w.newHands = func() hands { return &local.Hands{GPUs: w.driver, Programs: w.machines} }
	w.disk = &disk{Journal: memory.New()}
	w.journal = w.disk
	w.ledger = engine.NewLedger(w.cfg)
	w.clients = clients{byTask: map[work.TaskID]*request{}}
	w.truth = newTruth()
	if w.plan.mutate != nil {
		w.plan.mutate(w)
	}
}

// play simulates a plan until its end or its first violation. log may be nil.
func play(p plan, log *strings.Builder) (out outcome) {
	w := &world{plan: p, now: begins, log: log, away: map[string]bool{}, broken: map[string]bool{},
		outcome: outcome{faults: map[Fault]int{}, kinds: map[string]int{}},
		cfg:     engine.Config{Models: models(), KeepEnded: 20, AllocRetries: 3}}
	defer func() {
		w.acked = len(w.clients.tasks)
		out = w.outcome
		switch r := recover().(type) {
		case nil:
		case *violation:
			out.violation = *r
		default:
			out.violation = violation{"panic", fmt.Sprintf("%v\n%s", r, where(debug.Stack()))}
		}
	}()
	w.setUp()
	w.restart()
	for _, ev := range []engine.Event{engine.SetPools{Pools: w.somePools()}, engine.SetTenant{Tenant: w.tenant("a")}, engine.SetTenant{Tenant: w.tenant("b")},
		engine.SetTenant{Tenant: w.tenant("c")}, w.look()} {
		w.send(ev)
	}
	for _, s := range p.steps {
		w.pcg.Seed(s.seed, 5)
		w.steps++
		w.now = w.now.Add(time.Duration(w.rng.IntN(1500)) * time.Millisecond)
		w.act(s.act)
	}
	w.pcg.Seed(p.seed, 6)
	w.drain()
	return out
}

// where is the part of a stack that says where a panic came from.
func where(stack []byte) string {
	var out []string
	for line := range strings.Lines(string(stack)) {
		if strings.Contains(line, "/internal/") && strings.HasPrefix(line, "\t") {
			_, at, _ := strings.Cut(line, "/internal/")
			out = append(out, "internal/"+strings.Fields(at)[0])
		}
	}
	return strings.Join(out[:min(len(out), 5)], " < ")
}

func (w *world) chance(percent int) bool { return w.rng.IntN(100) < percent }

// faulty reports whether faults may be injected now.
func (w *world) faulty() bool { return !w.plan.temper.calm && !w.gentle }

func pick[T any](w *world, xs ...T) T { return xs[w.rng.IntN(len(xs))] }

func (w *world) fault(f Fault) {
	w.faults[f]++
	w.note("%s", f)
}

// note writes to the log of a history that is told.
func (w *world) note(format string, args ...any) {
	if w.log != nil {
		fmt.Fprintf(w.log, format+"\n", args...)
	}
}

// clock is the time as the server's host has it.
func (w *world) clock() work.Time { return w.now.Add(w.skew) }

// look is what the engine is told of what the driver sees now.
func (w *world) look() engine.Inventory {
	inv, err := w.driver.Observe(context.Background())
	if err != nil {
		panic(err) // no fault of Observe is ever asked for
	}
	return loop.Inventory("fake", inv)
}
