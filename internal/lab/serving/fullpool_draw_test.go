package serving

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// The course of a full pool. The models have it to themselves at first, so that they spread over spare GPUs.
const (
	firstJobAt     = leadIn + 25*time.Minute
	queueAt        = leadIn + 32*time.Minute
	firstUpsetAt   = leadIn + 40*time.Minute
	secondUpsetAt  = leadIn + 75*time.Minute
	fullPoolLength = 110 * time.Minute
)

// fullPool is models in use beside a standing queue of jobs. It plays the sites and the endpoint's links to the workers.
type fullPool struct {
	*operator
	rng       *rand.Rand
	story     string
	inventory engine.Inventory
	missing   map[work.TaskID]bool // workers that no longer answer
	lostHosts map[string]bool
	upsets    []*upset

	guarantees map[string]int
	faulted    map[int]bool // requests that were on a worker when it was lost
}

// upset is something that happened to some workers.
type upset struct {
	kind    string
	at      work.Time
	workers []work.TaskID
	widest  int
	had     int           // GPUs of all workers
	starts  time.Duration // one for each engine of its workers

	freedAt, endedAt work.Time // when a successor could first have started, and when the last worker had left
}

func (u *upset) isLoss() bool { return u.kind == "lost node" || u.kind == "lost GPU" }

// newFullPool returns a pool with the default configuration, and no jobs yet.
func newFullPool(rng *rand.Rand, hosts, hostGPUs int, autoscaled bool, rate float64, models []string) *fullPool {
	costs := ClusterConfig{GPU: KnownGPU("H100-80GB"), HostMiB: int64(hostGPUs) * 256 << 10, HostGPUs: hostGPUs, Autoscaled: autoscaled}
	traffic := Poisson(rng.Uint64(), len(models), rate, fullPoolLength)
	known := readCatalogue()
	for i, key := range models {
		traffic.Models[i] = known.Models[key].SizeFor(costs.GPU, hostGPUs)
	}
	for i, r := range traffic.Requests {
		traffic.Models[r.Model].truncate(&traffic.Requests[i])
	}
	traffic.Timeout = ClientTimeout
	f := &fullPool{
		operator: newOperator(traffic, hosts*hostGPUs, costs, teamObjectives), rng: rng,
		missing: map[work.TaskID]bool{}, lostHosts: map[string]bool{}, guarantees: map[string]int{}, faulted: map[int]bool{},
	}
	f.story = fmt.Sprintf("%d x %d GPUs, autoscaled %t, %v at %.2f/s", hosts, hostGPUs, autoscaled, models, rate)
	f.control = control.New(f.control.Scheduler, f)
	f.control.Autoscaled = autoscaled
	f.control.Sharing = sharing{f.reader, f.pool}
	f.inventory.Site = "fake"
	f.inventory.Hosts, _ = fake.ParseHosts(fmt.Sprintf("%dx%dxH100-80GB", hosts, hostGPUs))

	pools := config.Default().WorkPools()
	pools[0].Name = poolName
	pools[0].TTL = 0 // The queue must stand.
	f.apply(engine.SetPools{Pools: pools})
	f.jobLength = func(s *work.Spec) time.Duration { return time.Duration(parseNumericName(s.Dir)) * time.Minute }
	for i := range 3 {
		f.apply(engine.SetTenant{Tenant: work.Tenant{Name: fmt.Sprint("team", i)}})
	}
	return f
}

func drawFullPool(seed uint64) *fullPool {
	rng := rand.New(rand.NewPCG(seed, 104))
	hosts, hostGPUs, kinds := 1, oneOf(rng, 3, 4, 8), []string{"drain", "drain", "lost GPU", "image"}
	if seed%2 == 1 {
		hosts, hostGPUs, kinds = 3+rng.IntN(2), oneOf(rng, 1, 2, 2, 4), []string{"cordon", "cordon", "lost node", "lost GPU", "image"}
	}
	var models []string
	for range 1 + rng.IntN(5) {
		models = append(models, oneOf(rng, "4b", "8b", "8b", "8bq", "llama8b", "14b"))
	}
	if hostGPUs >= 2 && hosts*hostGPUs >= 8 && rng.IntN(3) == 0 {
		models[0] = "70b2"
	}
	f := newFullPool(rng, hosts, hostGPUs, hosts > 1 && rng.IntN(3) == 0, oneOf(rng, 0.01, 0.03, 0.1), models)
	if rng.IntN(3) == 0 {
		f.story += ", guarantees"
		for i := range min(2, hosts*hostGPUs/3) {
			f.apply(engine.SetTenant{Tenant: work.Tenant{Name: fmt.Sprint("team", i), GuaranteeGPUs: 1}})
			f.guarantees[fmt.Sprint("team", i)] = 1
		}
	}
	consent, longest := oneOf(rng, 0, 0, 0.3, 1), oneOf(rng, 20, 60, 200)
	f.submitJob(firstJobAt, 1, consent, longest)
	for range 15 * hosts * hostGPUs {
		f.submitJob(queueAt, min(oneOf(rng, 1, 1, 1, 2), hostGPUs), consent, longest)
	}
	for _, at := range []time.Duration{firstUpsetAt, secondUpsetAt}[:1+rng.IntN(2)] {
		kind := oneOf(rng, kinds...)
		f.story += ", " + kind
		f.after(at+work.Seconds(300*rng.Float64()), func() { f.upset(kind) })
	}
	return f
}

// drawSpareGPUs draws a server on which jobs take one of the models' spare GPUs, or all.
func drawSpareGPUs(seed uint64) *fullPool {
	rng := rand.New(rand.NewPCG(seed, 105))
	var models []string
	for range 2 + rng.IntN(5) {
		models = append(models, oneOf(rng, "4b", "8b", "8bq", "llama8b", "14b"))
	}
	gpus := 3 + rng.IntN(3)
	f := newFullPool(rng, 1, gpus, false, oneOf(rng, 0.03, 0.1, 0.3), models)
	f.traffic.Requests = slices.DeleteFunc(f.traffic.Requests, func(r workload.LLMRequest) bool { return r.At > queueAt })
	f.unfinished = len(f.traffic.Requests)
	f.after(firstJobAt, func() {
		for range gpus - len(f.workers) + oneOf(rng, 1, 1, gpus) {
			f.submitJob(0, 1, 0, 100)
		}
	})
	return f
}

// submitJob draws a job. consent is the chance that it agrees to be requeued.
func (f *fullPool) submitJob(at time.Duration, gpus int, consent float64, longestMinutes int) {
	minutes := 8 + f.rng.IntN(longestMinutes)
	s := work.Spec{Tenant: fmt.Sprint("team", f.rng.IntN(3)), Pool: poolName, Priority: work.Normal, Command: []string{"train"}, Dir: fmt.Sprint(minutes)}
	s.Request.GPUs = gpus
	s.NoPreempt = f.rng.IntN(8) == 0
	if f.rng.Float64() < consent {
		s.CheckpointInterval = 15 * time.Minute
	}
	if f.rng.IntN(4) == 0 {
		s.MaxRuntime = time.Duration(minutes+5) * time.Minute
	}
	f.applyAfter(at, engine.Submit{Spec: s})
}

// Workers implements control.Pool.
func (f *fullPool) Workers() []control.Worker {
	all := f.pool.Workers()
	for i, w := range all {
		f.missing[w.ID] = f.missing[w.ID] && w.Running
		all[i].Missing = w.Missing || f.missing[w.ID]
	}
	return all
}

// workersInService lists the workers that nothing has happened to.
func (f *fullPool) workersInService() (all []*simWorker) {
	for _, id := range slices.Sorted(maps.Keys(f.workers)) {
		w := f.workers[id]
		if !slices.ContainsFunc(f.upsets, func(u *upset) bool { return !u.isLoss() && slices.Contains(u.workers, id) }) {
			all = append(all, w)
		}
	}
	return all
}

func (f *fullPool) upset(kind string) {
	all := f.workersInService()
	if len(all) == 0 {
		return
	}
	hit, u := oneOf(f.rng, all...), &upset{kind: kind, at: f.now}
	for _, w := range all {
		u.had += w.Devices
		if w == hit || kind == "image" || w.Host == hit.Host && (kind == "cordon" || kind == "lost node") {
			u.workers = append(u.workers, w.ID)
			u.widest = max(u.widest, w.Devices)
			for _, e := range w.engines {
				u.starts += f.costs.times(e.spec).Start
			}
		}
	}
	f.upsets = append(f.upsets, u)
	for _, r := range f.requests {
		if u.isLoss() && !r.finished && r.engine != nil && slices.Contains(u.workers, r.engine.worker.ID) {
			f.faulted[r.id] = true
		}
	}
	device := f.reader.Workers([]work.TaskID{hit.ID})[0].Part.Slices[0]
	switch kind {
	case "image":
		f.change(-1, kind)
	case "drain":
		f.apply(engine.SetGPUVerdict{GPU: device.GPU, Action: gpu.VerdictDrain, By: "admin"})
		f.cordon(u)
	case "cordon":
		for _, g := range f.writer.Engine.Cluster().HostByName(hit.Host).Info.GPUs {
			f.inventory.Verdicts = append(f.inventory.Verdicts, engine.Verdict{GPUID: g.ID, Action: gpu.VerdictCordon, Reason: "cordoned", External: true})
		}
		f.report()
		f.cordon(u)
	case "lost GPU":
		f.post(event.WorkerExited{Worker: hit.ID})
		f.dropWorker(hit.ID)
		f.inventory.Verdicts = append(f.inventory.Verdicts, engine.Verdict{GPUID: device.GPUID, Action: gpu.VerdictBroken, Reason: "XID 79"})
		f.report()
	case "lost node":
		f.loseNode(hit.Host, u)
	}
}

func (f *fullPool) cordon(u *upset) {
	for _, id := range u.workers {
		f.workers[id].Cordoned = true
		f.post(f.workers[id].WorkerUpdated)
	}
}

// loseNode cuts a node off. Its workers are missed at once, and Kubernetes marks the node after its
// node-monitor-grace-period of 50 s.
func (f *fullPool) loseNode(host string, u *upset) {
	f.lostHosts[host] = true
	for _, id := range u.workers {
		f.missing[id] = true
		f.post(event.WorkerExited{Worker: id, Failure: "unreachable"})
	}
	for _, id := range u.workers {
		f.dropWorker(id)
	}
	f.after(50*time.Second, func() {
		f.inventory.Hosts = slices.DeleteFunc(slices.Clone(f.inventory.Hosts), func(h gpu.HostInfo) bool { return h.Name == host })
		f.inventory.Unreachable = append(f.inventory.Unreachable, host)
		f.report()
	})
}

// report sends the inventory, with the allocations that the core expects.
func (f *fullPool) report() {
	e, inventory := f.writer.Engine, f.inventory
	for _, t := range e.Tasks() {
		for l := range t.Leases() {
			inventory.Parts = append(inventory.Parts, engine.ObservedPart{
				Owner: work.Owner{Task: t.ID, Epoch: l.Epoch}, Host: e.Cluster().Hosts[l.Parts[0].Host].Info.Name,
			})
		}
	}
	f.apply(inventory)
}
