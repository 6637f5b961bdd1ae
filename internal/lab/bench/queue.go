package bench

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// QueueOptions say what Queue replays.
type QueueOptions struct {
	Trace   string    // a trace, or a folder that holds folders of traces: itp, philly, openb
	Demands []float64 // of GPUs, as shares of the cluster; none = DefaultDemands
	Seed    uint64    // of the shapes of itp+openb; 0 = 1

	// Progress is told how many tasks have ended in all runs, of how many. May be nil.
	Progress func(done, total int)
}

// DefaultDemands are a quiet, a busy, and a full cluster.
func DefaultDemands() []float64 { return []float64{0.70, 0.85, 0.95} }

// The cluster's hosts, as the simulator spells them.
const (
	queueHostGPUs = 8
	queueHostType = "8xH100-80GB"
	maxQueueHosts = 12_500
	maxDemand     = 5
)

// The policies, in the order in which they are shown.
const (
	policyFIFO     = "fifo"
	policyBackfill = "fifo-backfill"
	policyFair     = "fair"
	policyLAS      = "las"
	policyOracle   = "sjf-oracle"
	policyOurs     = "gpupool"
)

// queuePolicy is a policy as the simulator is told it.
type queuePolicy struct {
	name  string
	what  string // for the notes
	rules engine.Rules
	told  bool          // knows how long each task will run
	saves time.Duration // tasks save their work so often, for nothing; 0 = never
}

func queuePolicies() []queuePolicy {
	return []queuePolicy{
		{name: policyFIFO, rules: engine.Rules{Turn: byArrival, Past: engine.Never},
			what: "first come, first served; who does not fit stops all behind it that could use the same GPU models"},
		{name: policyBackfill, rules: engine.Rules{Turn: byArrival},
			what: "the same order with gpupool's forecasts, reservations and backfill (EASY): what it gains over fifo is due to backfill, and what gpupool gains over it is due to the order"},
		{name: policyFair, rules: engine.Rules{Turn: byArrival, HeadStart: byShare, Past: engine.Anyone},
			what: "whose tenant has had the least goes first; whoever fits starts"},
		{name: policyLAS, rules: engine.Rules{Turn: byAttained, Yields: overtakes, Past: engine.Anyone}, saves: time.Second,
			what: "who has had less than an hour of a GPU goes first and preempts (as in Tiresias); whoever fits starts; in its favour a task saves its work every second, and that costs nothing"},
		{name: policyOracle, rules: engine.Rules{Turn: byLength, Past: engine.Anyone}, told: true,
			what: "the shortest goes first, and it is told how long each will run; whoever fits starts"},
		{name: policyOurs, what: "gpupool's score, reservations and backfill; it is told nothing, and knows the tasks that have ended"},
	}
}

// QueueResult is what several policies made of the same traces. The same options give
// the same numbers, but for times.
type QueueResult struct {
	Experiment string     `json:"experiment"` // "queue"
	Trace      string     `json:"trace"`
	Seed       uint64     `json:"seed"`
	Targets    []Target   `json:"targets"`
	Runs       []QueueRun `json:"runs"`
	WallS      float64    `json:"wall_s"`
	Notes      []string   `json:"notes"`
}

// QueueRun is a trace on a cluster of a size.
type QueueRun struct {
	Trace     string        `json:"trace"`
	Synthetic string        `json:"synthetic,omitempty"`
	Demand    float64       `json:"demand"`  // asked for
	Offered   float64       `json:"offered"` // as it came out with whole hosts
	GPUs      int           `json:"gpus"`
	Hosts     int           `json:"hosts"`
	Tasks     int           `json:"tasks"`
	Policies  []QueuePolicy `json:"policies"`
	Fairness  *Fairness     `json:"fairness,omitempty"` // absent for a trace with one tenant

	// Derived; null where nothing waits, or the oracle's wait is no shorter.
	MeanBelowFIFO     *float64        `json:"mean_below_fifo"`          // 1 - gpupool's mean wait / fifo's
	MeanBelowBackfill *float64        `json:"mean_below_fifo_backfill"` // the same beside fifo-backfill: what the order alone gains
	WayToOracle       *float64        `json:"way_to_oracle"`            // of the mean wait between fifo and sjf-oracle, the part that gpupool saves
	P99OverFIFO       *float64        `json:"p99_over_fifo"`            // gpupool's 99th percentile of waits / fifo's
	Met               map[string]bool `json:"met"`                      // by target, without those that cannot be told
}

// QueuePolicy is what one policy did. Times are in seconds; a wait is all time in line,
// also after a preemption, plus the run time that a preemption loses.
type QueuePolicy struct {
	Name         string   `json:"name"`
	Finished     int      `json:"finished"`
	Rejected     int      `json:"rejected"`
	WaitMean     float64  `json:"wait_mean_s"`
	WaitP50      float64  `json:"wait_p50_s"`
	WaitP99      float64  `json:"wait_p99_s"`
	WaitMax      float64  `json:"wait_max_s"`
	SlowdownMean float64  `json:"slowdown_mean"` // bounded: over what the task runs, or 10 s where that is more
	SlowdownP99  float64  `json:"slowdown_p99"`
	JCTMean      float64  `json:"jct_mean_s"`   // from submission to the end
	Starved      int      `json:"starved"`      // waited more than ten times fifo's 99th percentile
	Coverage     *float64 `json:"p90_coverage"` // of tasks whose length was predicted when they came, those that ended within its 90th percentile; null if there are none
	Preemptions  int      `json:"preemptions"`
	WallS        float64  `json:"wall_s"`

	waits []float64 // sorted
}

// Queue replays traces under several policies, on clusters whose size is a share of
// what the trace asks for.
func Queue(ctx context.Context, o QueueOptions) (*QueueResult, error) {
	began := time.Now()
	o.Seed = cmp.Or(o.Seed, 1)
	if len(o.Demands) == 0 {
		o.Demands = DefaultDemands()
	}
	for _, d := range o.Demands {
		if !(d > 0 && d <= maxDemand) { // not a number is neither
			return nil, unusable("demand %g is out of range: expected more than 0 and at most %d, such as 0.85", d, maxDemand)
		}
	}
	plans, err := o.plans()
	if err != nil {
		return nil, err
	}
	if err := o.replay(ctx, plans); err != nil {
		return nil, err
	}
	r := &QueueResult{Experiment: "queue", Trace: o.Trace, Seed: o.Seed, Notes: queueNotes(plans)}
	for _, g := range queueGoals() {
		r.Targets = append(r.Targets, g.Target)
	}
	for _, p := range plans {
		if err := p.check(); err != nil {
			return nil, err
		}
		p.run.derive()
		r.Runs = append(r.Runs, p.run)
	}
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

// queuePlan is a run that is to be made.
type queuePlan struct {
	run   QueueRun
	trace *workload.Trace
	hosts []gpu.HostInfo
}

// plans reads the traces and sizes the clusters.
func (o *QueueOptions) plans() ([]*queuePlan, error) {
	var plans []*queuePlan
	for _, path := range queueTraces(o.Trace) {
		t, err := workload.Read(path, workload.Options{Seed: o.Seed})
		if err != nil {
			return nil, err
		}
		for _, demand := range o.Demands {
			p, err := newQueuePlan(t, demand)
			if err != nil {
				return nil, err
			}
			plans = append(plans, p)
		}
	}
	return plans, nil
}

// queueTraces lists the traces at a path: those that a folder holds in folders of their
// own, or the path itself.
func queueTraces(path string) []string {
	var out []string
	for _, name := range []string{"itp", "philly"} {
		if hasTrace(path, name) {
			out = append(out, filepath.Join(path, name))
		}
	}
	if hasTrace(path, "itp") && hasTrace(path, "openb") {
		out = append(out, filepath.Join(path, "itp+openb"))
	}
	if len(out) == 0 {
		out = append(out, path)
	}
	return out
}

func newQueuePlan(t *workload.Trace, demand float64) (*queuePlan, error) {
	span := t.Span().Seconds()
	if span == 0 {
		return nil, unusable("trace %s: all its tasks were submitted at once, so what share of a cluster they ask for cannot be said", t.Name)
	}
	hosts, asked, err := hostsFor(t, span, demand)
	if err != nil {
		return nil, err
	}
	gpus := sim.GPUCount(hosts)
	return &queuePlan{trace: t, hosts: hosts, run: QueueRun{Trace: t.Name, Synthetic: t.Synthetic, Demand: demand, Offered: asked / float64(gpus),
		GPUs: gpus, Hosts: len(hosts), Tasks: len(t.Tasks), Policies: make([]QueuePolicy, len(queuePolicies()))}}, nil
}

// leastHosts is how many hosts the largest task of a trace needs.
func leastHosts(t *workload.Trace) int {
	gpus := 1
	for i := range t.Tasks {
		gpus = max(gpus, t.Tasks[i].GPUs)
	}
	return (gpus + queueHostGPUs - 1) / queueHostGPUs
}

// hostsFor sizes a cluster so that a trace's mean demand over span seconds, which it also returns, is closest to a
// fraction of its GPUs. The largest task always fits.
func hostsFor(t *workload.Trace, span, demand float64) (hosts []gpu.HostInfo, asked float64, err error) {
	one, err := sim.ParseHosts("1x" + queueHostType)
	if err != nil {
		return nil, 0, err
	}
	asked = sim.GPUSeconds(t, one) / span
	n := max(math.Round(asked/demand/queueHostGPUs), float64(leastHosts(t)))
	if n > maxQueueHosts {
		return nil, 0, unusable("trace %s at a demand of %g needs %.0f hosts: expected %d at most, so give a higher demand", t.Name, demand, n, maxQueueHosts)
	}
	hosts, err = sim.ParseHosts(fmt.Sprintf("%.0fx%s", n, queueHostType))
	return hosts, asked, err
}

// replay fills in each plan's result for every policy, and its fairness comparison. The runs share
// only the trace, which they do not change.
func (o *QueueOptions) replay(ctx context.Context, plans []*queuePlan) error {
	policies, tasks := queuePolicies(), 0
	for _, p := range plans {
		tasks += len(p.trace.Tasks)
	}
	counter := scenario.NewCounter(len(policies)*tasks, o.Progress)
	perPlan := 1 + len(policies)
	_, err := scenario.Run(ctx, len(plans)*perPlan, nil, func(ctx context.Context, i int) (_ struct{}, err error) {
		if p, policy := plans[i/perPlan], i%perPlan-1; policy < 0 {
			p.run.Fairness, err = p.fairness(ctx)
		} else {
			p.run.Policies[policy], err = p.replay(ctx, policies[policy], counter.Part())
		}
		return struct{}{}, err
	})
	return err
}

func (p *queuePlan) replay(ctx context.Context, policy queuePolicy, progress func(done, total int)) (QueuePolicy, error) {
	began := time.Now()
	o, err := sim.Run(ctx, sim.Setup{Trace: p.trace, Hosts: p.hosts, Rules: policy.rules, Told: policy.told, Saves: policy.saves, ChargeLost: true, Progress: progress}, work.Dynamic)
	if err != nil {
		return QueuePolicy{}, err
	}
	out := QueuePolicy{Name: policy.name, Finished: o.Finished, Rejected: o.Rejected, WaitMean: o.WaitMean, WaitP50: o.WaitP50, WaitP99: o.WaitP99,
		SlowdownMean: o.SlowdownMean, SlowdownP99: o.SlowdownP99, JCTMean: o.JCTMean, Preemptions: o.Preemptions,
		WallS: time.Since(began).Seconds(), waits: o.Waits}
	out.WaitMax, out.Coverage = stats.Quantile(o.Waits, 1), ratio(float64(o.Within), float64(o.Said))
	return out, nil
}

// check fails if a policy dropped work: its waits would be of other tasks than the others'.
func (p *queuePlan) check() error {
	for _, x := range p.run.Policies {
		if x.Finished != p.run.Tasks {
			return fmt.Errorf("%s at a demand of %g under %s: of %d tasks %d finished and %d were rejected, so its waits cannot be compared: all must finish",
				p.run.Trace, p.run.Demand, x.Name, p.run.Tasks, x.Finished, x.Rejected)
		}
	}
	return nil
}

// of is what a policy did.
func (r *QueueRun) of(name string) *QueuePolicy {
	return &r.Policies[slices.IndexFunc(r.Policies, func(p QueuePolicy) bool { return p.Name == name })]
}
