package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// EngineOptions configures Engine. Zero values select the defaults.
type EngineOptions struct {
	GPUs     []int                 // sizes of the cluster, in hosts of 8; nil = 1,000, 8,000, 10,000 and 100,000
	Progress func(done, total int) // counts cluster sizes; may be nil
}

// EngineResult is the result of Engine.
type EngineResult struct {
	Experiment string       `json:"experiment"`
	Sizes      []EngineSize `json:"sizes"`
	Included   []string     `json:"included"`
	Excluded   []string     `json:"not_included"`
	Notes      []string     `json:"notes"`
	WallS      float64      `json:"wall_s"`
}

// EngineSize holds the figures for one cluster size. Times are medians; placement rates are from the fastest
// sample.
type EngineSize struct {
	GPUs             int     `json:"gpus"`
	Hosts            int     `json:"hosts"`
	DecisionsPerS    float64 `json:"decisions_per_s"`      // on one core
	ReleasesPerS     float64 `json:"ends_per_s"`           // releases of random tasks, on one core
	BytesPerGPU      float64 `json:"bytes_per_gpu"`        // of the placement state and index, when the cluster is about three quarters full
	ReclaimMS        float64 `json:"reclaim_ms"`           // victim search for an 8-GPU task on a full cluster
	ReclaimTasks     int     `json:"reclaim_tasks"`        // victims found
	InfeasibleGangMS float64 `json:"infeasible_gang_ms"`   // rejecting and explaining a 10 × 8-GPU gang on a full cluster
	StepsPerS        float64 `json:"engine_steps_per_s"`   // calls of engine.Step
	TasksPerS        float64 `json:"engine_tasks_per_s"`   // complete task lifecycles
	PlacedShare      float64 `json:"decisions_that_place"` // fraction of decisions that found a placement
}

// engineRequests is the repeating request mix: half slices, half whole GPUs.
var engineRequests = []work.Request{
	{Profile: "1g.10gb"}, {GPUs: 1}, {Profile: "2g.20gb"}, {GPUs: 2}, {Profile: "3g.40gb"}, {GPUs: 1}, {Profile: "1g.10gb"},
	{GPUs: 4}, {Milli: 500}, {GPUs: 1}, {Profile: "1g.20gb"}, {GPUs: 8},
}

// Engine measures placement speed on clusters of several sizes, on one core. A decision is one call each of placement's
// RecordDemand, Find and Take. A release, which the report calls an "end", is one call of Free.
func Engine(ctx context.Context, o EngineOptions) (*EngineResult, error) {
	began := time.Now()
	if o.GPUs == nil {
		o.GPUs = []int{1_000, 8_000, 10_000, 100_000}
	}
	out := &EngineResult{
		Experiment: "engine",
		Included: []string{
			"decisions: recording demand, finding the best placement for one task with host CPU and memory, and allocating it, " +
				"in memory, on a cluster kept 75 % full",
			"ends: releasing a random task's allocation",
			"reclaim: the search for victims for one task of 8 GPUs and the check that it fits then, " +
				"on hosts full of tasks of 1, 2, 4 and 8 GPUs",
			"infeasible gang: the search for places for 10 members of 8 GPUs each, and the explanation of why it does not fit",
			"engine steps: submission, placement, answers of driver and runner, end and freeing through engine.Step, with all its facts",
		},
		Excluded: []string{
			"the journal, the API, drivers and runners, the start of a process, and the time that victims take to exit: " +
				"do not compare a decision with another scheduler's time from submission to start",
		},
		Notes: []string{fmt.Sprintf("%s %s/%s, one goroutine on one core; rates are those of the fastest of many samples, times medians of %d",
			runtime.Version(), runtime.GOOS, runtime.GOARCH, engineRepeats)},
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	// With GOMAXPROCS at 1 the sizes run one after another, and do not disturb each other's timing.
	var err error
	out.Sizes, err = scenario.Run(ctx, len(o.GPUs), o.Progress, func(ctx context.Context, i int) (EngineSize, error) {
		return engineSize(ctx, o.GPUs[i])
	})
	if err != nil {
		return nil, err
	}
	out.WallS = time.Since(began).Seconds()
	return out, nil
}

// Page shows the speed at each size. "reclaim 8 GPUs" is the time to find preemption victims for an 8-GPU task, and
// "no to 80 GPUs" is the time to reject a gang that does not fit.
func (r *EngineResult) Page(bool) htmlreport.Page {
	s := htmlreport.Section{Head: []string{"GPUs", "decisions/s", "ends/s", "engine steps/s", "bytes/GPU", "reclaim 8 GPUs", "no to 80 GPUs"}}
	for _, x := range r.Sizes {
		s.AddTextRow(fmt.Sprint(x.GPUs), fmt.Sprintf("%.0f", x.DecisionsPerS), fmt.Sprintf("%.0f", x.ReleasesPerS),
			fmt.Sprintf("%.0f", x.StepsPerS), fmt.Sprintf("%.0f", x.BytesPerGPU), fmt.Sprintf("%.2f ms", x.ReclaimMS), fmt.Sprintf("%.4f ms", x.InfeasibleGangMS))
	}
	p := htmlreport.Page{Title: "Speed of decisions in memory on one core, on hosts of 8 H100s", Sections: []htmlreport.Section{s}}
	for _, x := range r.Included {
		p.Notes = append(p.Notes, "included: "+x)
	}
	for _, x := range r.Excluded {
		p.Notes = append(p.Notes, "not included: "+x)
	}
	p.Notes = append(p.Notes, r.Notes...)
	return p
}

// maxEngineGPUs exceeds any real cluster, and still fits a small machine's memory.
const maxEngineGPUs = 4_000_000

func engineSize(ctx context.Context, gpus int) (EngineSize, error) {
	if gpus < 80 || gpus%8 != 0 || gpus > maxEngineGPUs {
		return EngineSize{}, optionErrorf("%d GPUs: expected a multiple of 8, from 80 to %d", gpus, maxEngineGPUs)
	}
	out := EngineSize{GPUs: gpus, Hosts: gpus / 8}
	before := liveHeapBytes()
	churn := newChurnCluster(gpus)
	churn.fill()
	out.BytesPerGPU = float64(liveHeapBytes()-before) / float64(gpus)
	out.DecisionsPerS, out.ReleasesPerS, out.PlacedShare = churn.measure()
	runtime.KeepAlive(churn)

	newSaturatedCluster(gpus).measure(&out)
	err := ctx.Err()
	if err == nil {
		out.StepsPerS, out.TasksPerS, err = stepRate(gpus)
	}
	return out, err
}

func liveHeapBytes() uint64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// churnCluster is a cluster on which tasks are continually placed and released.
type churnCluster struct {
	cluster  *placement.Cluster
	rng      *rand.Rand
	held     []heldPart
	next     int // the number of the next request
	used     int // thousandths of a GPU
	capacity int
}

// heldPart is a running task and its allocation on one host.
type heldPart struct {
	owner work.Owner
	part  work.Part
}

const enginePool = "p"

func emptyCluster(gpus int) *placement.Cluster {
	c := placement.NewCluster(sim.Geometries("H100-80GB"))
	for h := range gpus / 8 {
		c.AddHost(engineHost(h), enginePool)
		c.SetUsable(h, true /* up */, false /* cordoned */)
	}
	return c
}

// engineHost returns a typical host with 8 H100s, 112 cores and 2 TiB.
func engineHost(n int) gpu.HostInfo {
	return sim.FakeHost(workload.Host{Name: fmt.Sprint("h", n), GPUs: 8, Model: "H100-80GB", CPUMilli: 112_000, MemoryMiB: 2 << 20})
}

func newChurnCluster(gpus int) *churnCluster {
	return &churnCluster{cluster: emptyCluster(gpus), rng: stats.NewRand(1, 1), capacity: gpus * 1000}
}

// placeNext tries to place the next request, and reports whether it fit.
func (c *churnCluster) placeNext() bool {
	r := engineRequest(c.next)
	c.next++
	c.cluster.RecordDemand(enginePool, r)
	parts := c.cluster.Find(placement.Query{Pool: enginePool, Tenant: "t", Request: r})
	if parts == nil {
		return false
	}
	o := work.Owner{Task: work.TaskID(c.next), Epoch: 1}
	c.cluster.Take(placement.Holder{Owner: o, Tenant: "t", Priority: work.Normal}, parts[0])
	c.held = append(c.held, heldPart{o, parts[0]})
	c.used += parts[0].Milli()
	return true
}

func engineRequest(n int) work.Request {
	r := engineRequests[n%len(engineRequests)]
	cores := int64(max(1, 8*r.GPUs))
	r.CPUMilli = cores * 1000
	r.MemMiB = cores * 8 << 10
	return r
}

// releaseRandom releases a random task.
func (c *churnCluster) releaseRandom() {
	i := c.rng.IntN(len(c.held))
	x := c.held[i]
	c.held[i] = c.held[len(c.held)-1]
	c.held = c.held[:len(c.held)-1]
	c.cluster.Free(x.owner, x.part)
	c.used -= x.part.Milli()
}

// fill brings the cluster to 75 % allocation, after enough churn to fragment it realistically.
func (c *churnCluster) fill() {
	for range 3 {
		for c.used < c.capacity*3/4 {
			c.placeNext()
		}
		for c.used > c.capacity*3/8 {
			c.releaseRandom()
		}
	}
	for c.used < c.capacity*3/4 {
		c.placeNext()
	}
}

// measure alternates placement decisions and releases at constant allocation, and returns their rates. It takes the
// fastest sample, because on a shared machine slower samples mostly measure other processes.
func (c *churnCluster) measure() (decisions, releases, placedShare float64) {
	const (
		minDuration      = time.Second
		batch            = 16
		batchesPerSample = 256
	)
	var decisionsPerS, releasesPerS []float64
	attempts, successes := 0, 0
	for began := time.Now(); time.Since(began) < minDuration || len(decisionsPerS) < 5; {
		var deciding, releasing time.Duration
		released := 0
		for range batchesPerSample {
			t0 := time.Now()
			for range batch {
				if c.placeNext() {
					successes++
				}
			}
			t1 := time.Now()
			for ; c.used > c.capacity*3/4; released++ {
				c.releaseRandom()
			}
			deciding += t1.Sub(t0)
			releasing += time.Since(t1)
		}
		attempts += batchesPerSample * batch
		decisionsPerS = append(decisionsPerS, batchesPerSample*batch/deciding.Seconds())
		releasesPerS = append(releasesPerS, float64(released)/releasing.Seconds())
	}
	return slices.Max(decisionsPerS), slices.Max(releasesPerS), float64(successes) / float64(attempts)
}
