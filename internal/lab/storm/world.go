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

// The links from the server that can be partitioned. The driver manages GPU slices, and the runner processes.
const (
	driverLink = iota
	runnerLink
)

// world is the state of one simulated run (a history): the current server, and everything that survives its crashes.
type world struct {
	plan plan
	pcg  rand.PCG
	rng  *rand.Rand // reseeded for each step
	cfg  engine.Config
	now  work.Time
	skew time.Duration // of the server's clock

	hosts            []gpu.HostInfo
	driver           *fake.Driver
	runner           *fakeRunner
	disk             *disk
	journal          journal.Journal // disk, unless a test wraps it
	newExecutor      func() executor
	unavailableHosts map[string]bool // unreachable or lost, by name
	brokenGPUs       map[string]bool
	partitioned      [2]bool // indexed by driverLink and runnerLink

	srv            *server  // nil while the server is down
	executor       executor // of the last server
	clients        clients
	oracle         oracle
	historyChecker *engine.HistoryChecker // replays the journal independently, to check the engine
	log            *strings.Builder       // may be nil
	hooks          hooks

	inventoryInFlight *engine.Inventory // the inventory being delivered, if any

	faultsPaused  bool
	healed        bool // faults have ended and their effects have settled
	snapshotEvery int  // journal records between snapshots

	outcome // the results so far
}

// hooks let mutation tests inject bugs, as do world.journal and world.newExecutor. They are zero outside tests.
type hooks struct {
	rewriteEvent func(engine.Event) engine.Event // replaces an event on delivery; returning nil drops it
	allowCommand func(work.Command) bool         // false drops a command
	beforeApply  func([]engine.Event)
	afterApply   func()
	skipCompare  bool // whole states are not compared, so that another check must find the bug
}

// violation is a failed check. Its kind is one of:
//
//   - "invariant": the engine's state is inconsistent.
//   - "replay": replaying the journal does not reproduce the state.
//   - "recovery": the server cannot recover from the journal, or write its last snapshot.
//   - "lost": an acknowledged task or cancellation has disappeared.
//   - "doubled": something has happened twice.
//   - "untrue": the journal contradicts the simulated processes or hardware.
//   - "leaked": a lease, a GPU slice or a process has outlived its task.
//   - "stuck": work does not finish after all faults have healed.
//   - "undecided": the engine is not deterministic.
//   - "panic": the code panicked.
//   - "broken": the simulation itself failed.
type violation struct {
	kind    string
	message string
}

// fail ends the simulation with a violation, as t.Fatal ends a test: it unwinds to simulate.
func fail(kind, format string, args ...any) {
	panic(&violation{kind, fmt.Sprintf(format, args...)})
}

// check fails with a violation of that kind unless err is nil.
func check(kind string, err error) {
	if err != nil {
		fail(kind, "%v", err)
	}
}

// models returns the shared, read-only geometries of the simulated GPUs.
var models = sync.OnceValue(func() []*gpu.Geometry { return sim.Geometries("H100-80GB", "T4") })

// startTime matches the start of the scripts in testdata/scenarios.
var startTime = work.TimeOf(time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC))

// setUp generates a random cluster.
func (w *world) setUp() {
	w.rng = rand.New(&w.pcg)
	w.pcg.Seed(w.plan.seed, 4) // The second number only separates the random streams of set-up, steps and drain.
	w.snapshotEvery = 10 + w.rng.IntN(100)
	for i := range 2 + w.rng.IntN(2) {
		h := workload.Host{
			Name:      fmt.Sprintf("h%d", i),
			GPUs:      1 + w.rng.IntN(4),
			Model:     "H100-80GB",
			CPUMilli:  16000,
			MemoryMiB: 64 << 10,
		}
		if w.plan.profile.idleTasks {
			h.CPUMilli = 64000
			h.MemoryMiB = 512 << 10
		}
		if i == 2 {
			h.Model = "T4"
		}
		w.hosts = append(w.hosts, sim.FakeHost(h))
	}

	var err error
	noLatency := fake.Times{SetMIG: -1, SetMIGSlow: -1, Create: -1, Destroy: -1, Whole: -1, Share: -1}
	w.driver, err = fake.New(w.hosts, gpu.Builtin(), fake.Options{Times: noLatency})
	check("broken", err)
	w.runner = &fakeRunner{driver: w.driver, members: map[runner.ID]*member{}}
	w.newExecutor = func() executor { return &local.Executor{GPUs: w.driver, Programs: w.runner} }
	w.disk = &disk{Journal: memory.New()}
	w.journal = w.disk
	w.historyChecker = engine.NewHistoryChecker(w.cfg)
	w.clients = clients{byTask: map[work.TaskID]*request{}}
	w.oracle = newOracle()
	if w.plan.mutate != nil {
		w.plan.mutate(w)
	}
}

// simulate runs a plan until its end or its first violation. log may be nil.
func simulate(p plan, log *strings.Builder) (out outcome) {
	w := &world{
		plan:             p,
		now:              startTime,
		log:              log,
		unavailableHosts: map[string]bool{},
		brokenGPUs:       map[string]bool{},
		outcome:          outcome{faults: map[Fault]int{}, factsByKind: map[string]int{}},
		cfg:              engine.Config{Models: models(), KeepEnded: 20, AllocRetries: 3},
	}
	defer func() {
		w.acked = len(w.clients.tasks)
		out = w.outcome
		switch r := recover().(type) {
		case nil:
		case *violation:
			out.violation = *r
		default:
			out.violation = violation{"panic", fmt.Sprintf("%v\n%s", r, panicLocation(debug.Stack()))}
		}
	}()

	w.setUp()
	w.restart()
	for _, ev := range []engine.Event{engine.SetPools{Pools: w.randomPools()},
		engine.SetTenant{Tenant: w.randomTenant("a")},
		engine.SetTenant{Tenant: w.randomTenant("b")},
		engine.SetTenant{Tenant: w.randomTenant("c")}, w.observe()} {
		w.applyEventNow(ev)
	}
	if p.profile.teams {
		w.formTeam()
	}

	for _, s := range p.steps {
		w.pcg.Seed(s.seed, 5)
		w.steps++
		w.now = w.now.Add(time.Duration(w.rng.IntN(1500)) * time.Millisecond)
		w.perform(s.act)
	}

	w.pcg.Seed(p.seed, 6)
	w.drain()
	return out // The deferred function fills it in.
}

// panicLocation returns the first few frames of a stack trace that are in this module.
func panicLocation(stack []byte) string {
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

// faultsEnabled reports whether faults may be injected now.
func (w *world) faultsEnabled() bool { return !w.plan.profile.noFaults && !w.faultsPaused }

func pick[T any](w *world, xs ...T) T { return xs[w.rng.IntN(len(xs))] }

func (w *world) recordFault(f Fault) {
	w.faults[f]++
	w.logf("%s", f)
}

func (w *world) logf(format string, args ...any) {
	if w.log != nil {
		fmt.Fprintf(w.log, format+"\n", args...)
	}
}

// clock returns the server's skewed time.
func (w *world) clock() work.Time { return w.now.Add(w.skew) }

// observe returns the driver's current inventory as an engine event.
func (w *world) observe() engine.Inventory {
	inv, err := w.driver.Observe(context.Background())
	if err != nil {
		panic(err) // The storm injects no Observe faults.
	}
	return loop.Inventory("fake", inv)
}

// engine returns the current server's engine. The server must be up.
func (w *world) engine() *engine.Engine { return w.srv.writer.Engine }
