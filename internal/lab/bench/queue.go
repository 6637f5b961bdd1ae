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

// QueueOptions configures Queue.
//
// itp and philly are public cluster traces from Microsoft, and openb is one from Alibaba. itp+openb is itp with the
// requests of its one-GPU tasks drawn from openb.
type QueueOptions struct {
	Trace   string    // a trace, or a directory with itp, philly and openb; empty = simulate labs instead
	Demands []float64 // mean GPU demand / cluster size; empty = DefaultDemands
	Seed    uint64    // for the task sizes of itp+openb, and the labs' months; default 1

	// Progress, if not nil, receives the numbers of finished and total tasks over all runs.
	Progress func(done, total int)
}

// DefaultDemands returns the loads of a quiet, a busy and a nearly full cluster.
func DefaultDemands() []float64 { return []float64{0.70, 0.85, 0.95} }

// The simulated hosts, and limits on the options.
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
	policyLAS      = "las" // least attained service
	policyOracle   = "sjf-oracle"
	policyGpupool  = "gpupool"
)

// queuePolicy is the simulator's configuration for one policy.
type queuePolicy struct {
	name               string
	description        string // for the notes
	rules              engine.Rules
	exactEstimates     bool          // knows how long each task will run
	checkpointInterval time.Duration // checkpoints are free; 0 = none
}

func queuePolicies() []queuePolicy {
	return []queuePolicy{
		{name: policyFIFO, rules: engine.Rules{SortKey: byArrival, Backfill: engine.BackfillNone},
			description: "first come, first served; a task that does not fit blocks later tasks for the same GPU models"},
		{name: policyBackfill, rules: engine.Rules{SortKey: byArrival},
			description: "fifo order with gpupool's forecasts, reservations and EASY backfill; " +
				"it separates the gain of backfill from that of ordering"},
		{name: policyFair, rules: engine.Rules{SortKey: byArrival, HeadStart: fairShareHeadStart, Backfill: engine.BackfillAny},
			description: "the tenant with the least usage goes first; any task that fits starts"},
		{
			name:               policyLAS,
			rules:              engine.Rules{SortKey: byAttained, ShouldPreempt: lasPreempts, Backfill: engine.BackfillAny},
			checkpointInterval: time.Second,
			description: "tasks with less than one GPU hour of service go first and preempt (as in Tiresias); " +
				"any task that fits starts; it is favoured with a free checkpoint every second",
		},
		{name: policyOracle, rules: engine.Rules{SortKey: byShortestRunTime, Backfill: engine.BackfillAny}, exactEstimates: true,
			description: "shortest job first, with exact run times; any task that fits starts"},
		{name: policyGpupool, description: "gpupool's score, reservations and backfill; run times are predicted from finished tasks only"},
	}
}

// QueueResult compares queueing policies on the same traces. It is deterministic except for wall times.
type QueueResult struct {
	Experiment string      `json:"experiment"` // "queue"
	Trace      string      `json:"trace"`
	Seed       uint64      `json:"seed"`
	Targets    []Target    `json:"targets"`
	Runs       []QueueRun  `json:"runs"`
	Labs       []LabResult `json:"labs,omitempty"` // only without a trace
	WallS      float64     `json:"wall_s"`
	Notes      []string    `json:"notes"`
}

// QueueRun holds the results for one trace at one demand.
type QueueRun struct {
	Trace      string              `json:"trace"`
	Synthetic  string              `json:"synthetic,omitempty"`
	TargetLoad float64             `json:"demand"`  // mean GPU demand / cluster size, from QueueOptions.Demands
	ActualLoad float64             `json:"offered"` // the same after rounding the cluster to whole hosts
	GPUs       int                 `json:"gpus"`
	Hosts      int                 `json:"hosts"`
	Tasks      int                 `json:"tasks"`
	Policies   []QueuePolicyResult `json:"policies"`
	Fairness   *Fairness           `json:"fairness,omitempty"` // absent for a trace with one tenant

	// These ratios are nil if their denominator is not positive.
	MeanBelowFIFO     *float64        `json:"mean_below_fifo"`          // 1 - gpupool's mean wait / fifo's
	MeanBelowBackfill *float64        `json:"mean_below_fifo_backfill"` // the same against fifo-backfill, which isolates the ordering
	OracleGapClosed   *float64        `json:"way_to_oracle"`            // the fraction of the gap in mean wait from fifo to sjf-oracle that gpupool closes
	P99OverFIFO       *float64        `json:"p99_over_fifo"`            // gpupool's 99th percentile of waits / fifo's
	MetByTarget       map[string]bool `json:"met"`                      // false for a missed target; omits targets without a value
}

// QueuePolicyResult is one policy's result, in seconds. A wait is all time queued, including after a preemption, plus
// the run time that preemptions lose.
type QueuePolicyResult struct {
	Name         string   `json:"name"`
	Finished     int      `json:"finished"`
	Rejected     int      `json:"rejected"`
	WaitMean     float64  `json:"wait_mean_s"`
	WaitP50      float64  `json:"wait_p50_s"`
	WaitP99      float64  `json:"wait_p99_s"`
	WaitMax      float64  `json:"wait_max_s"`
	SlowdownMean float64  `json:"slowdown_mean"` // completion time / max(run time, 10 s)
	SlowdownP99  float64  `json:"slowdown_p99"`
	JCTMean      float64  `json:"jct_mean_s"`   // from submission to the end
	Starved      int      `json:"starved"`      // waited more than ten times fifo's 99th percentile
	P90Coverage  *float64 `json:"p90_coverage"` // the fraction of predicted tasks that finished within their p90; nil without predictions
	Preemptions  int      `json:"preemptions"`
	WallS        float64  `json:"wall_s"`

	waits []float64 // sorted
}

// Queue replays traces under several policies, on clusters sized for each demand. Without a trace, it simulates labs.
func Queue(ctx context.Context, o QueueOptions) (*QueueResult, error) {
	began := time.Now()
	o.Seed = cmp.Or(o.Seed, 1)
	if o.Trace == "" {
		labs, err := runLabs(ctx, o.Seed, labMonths, o.Progress)
		if err != nil {
			return nil, err
		}
		return &QueueResult{Experiment: "queue", Seed: o.Seed, Targets: []Target{}, Runs: []QueueRun{}, Labs: labs,
			WallS: time.Since(began).Seconds(), Notes: labNotes()}, nil
	}
	if len(o.Demands) == 0 {
		o.Demands = DefaultDemands()
	}
	for _, d := range o.Demands {
		if !(d > 0 && d <= maxDemand) { // The negation also rejects NaN.
			return nil, optionErrorf("demand %g is out of range: expected more than 0 and at most %d, such as 0.85", d, maxDemand)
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
		p.run.computeSummary()
		r.Runs = append(r.Runs, p.run)
	}
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

// queuePlan is the input of one QueueRun, and collects its results.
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

// queueTraces returns the public traces under path, or path itself if there are none.
func queueTraces(path string) (out []string) {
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
		return nil, optionErrorf("trace %s: all its tasks were submitted at once, so its load is undefined", t.Name)
	}
	hosts, meanGPUs, err := hostsFor(t, span, demand)
	if err != nil {
		return nil, err
	}
	gpus := sim.GPUCount(hosts)
	return &queuePlan{
		trace: t,
		hosts: hosts,
		run: QueueRun{
			Trace:      t.Name,
			Synthetic:  t.Synthetic,
			TargetLoad: demand,
			ActualLoad: meanGPUs / float64(gpus),
			GPUs:       gpus,
			Hosts:      len(hosts),
			Tasks:      len(t.Tasks),
			Policies:   make([]QueuePolicyResult, len(queuePolicies())),
		},
	}, nil
}

// minHosts is how many hosts the largest task of a trace needs.
func minHosts(t *workload.Trace) int {
	gpus := 1
	for i := range t.Tasks {
		gpus = max(gpus, t.Tasks[i].GPUs)
	}
	return (gpus + queueHostGPUs - 1) / queueHostGPUs
}

// hostsFor sizes a cluster so that the trace's load (mean requested GPUs over span seconds, divided by the cluster's
// GPUs) is closest to demand. It also returns that mean. The largest task always fits.
func hostsFor(t *workload.Trace, span, demand float64) (hosts []gpu.HostInfo, meanGPUs float64, err error) {
	oneHost, err := sim.ParseHosts("1x" + queueHostType)
	if err != nil {
		return nil, 0, err
	}
	meanGPUs = sim.GPUSeconds(t, oneHost) / span
	n := max(math.Round(meanGPUs/demand/queueHostGPUs), float64(minHosts(t)))
	if n > maxQueueHosts {
		return nil, 0, optionErrorf("trace %s at a demand of %g needs %.0f hosts: expected %d at most, so give a higher demand",
			t.Name, demand, n, maxQueueHosts)
	}
	hosts, err = sim.ParseHosts(fmt.Sprintf("%.0fx%s", n, queueHostType))
	return hosts, meanGPUs, err
}

// replay fills in each plan's result for every policy, and its fairness comparison. The runs share
// only the trace, which they do not change.
func (o *QueueOptions) replay(ctx context.Context, plans []*queuePlan) error {
	policies := queuePolicies()
	tasks := 0
	for _, p := range plans {
		tasks += len(p.trace.Tasks)
	}
	counter := scenario.NewCounter(len(policies)*tasks, o.Progress)
	perPlan := 1 + len(policies)
	_, err := scenario.Run(ctx, len(plans)*perPlan, nil, func(ctx context.Context, i int) (_ struct{}, err error) {
		p := plans[i/perPlan]
		policy := i%perPlan - 1 // Each plan's first run (-1) is the fairness comparison.
		if policy < 0 {
			p.run.Fairness, err = p.fairness(ctx)
		} else {
			p.run.Policies[policy], err = p.replay(ctx, policies[policy], counter.Part())
		}
		return struct{}{}, err
	})
	return err
}

func (p *queuePlan) replay(ctx context.Context, policy queuePolicy, progress func(done, total int)) (QueuePolicyResult, error) {
	began := time.Now()
	o, err := sim.Run(ctx, sim.Setup{
		Trace:               p.trace,
		Hosts:               p.hosts,
		Rules:               policy.rules,
		ExactEstimates:      policy.exactEstimates,
		CheckpointInterval:  policy.checkpointInterval,
		CountLostWorkAsWait: true,
		Progress:            progress,
	}, work.Dynamic)
	if err != nil {
		return QueuePolicyResult{}, err
	}
	out := QueuePolicyResult{
		Name:         policy.name,
		Finished:     o.Finished,
		Rejected:     o.Rejected,
		WaitMean:     o.WaitMean,
		WaitP50:      o.WaitP50,
		WaitP99:      o.WaitP99,
		SlowdownMean: o.SlowdownMean,
		SlowdownP99:  o.SlowdownP99,
		JCTMean:      o.JCTMean,
		Preemptions:  o.Preemptions,
		WallS:        time.Since(began).Seconds(),
		waits:        o.Waits,
	}
	out.WaitMax = stats.Quantile(o.Waits, 1)
	out.P90Coverage = ratio(float64(o.WithinP90), float64(o.Predicted))
	return out, nil
}

// check fails if a policy dropped work, because its waits would not be comparable.
func (p *queuePlan) check() error {
	for _, x := range p.run.Policies {
		if x.Finished != p.run.Tasks {
			return fmt.Errorf("%s at a demand of %g under %s: of %d tasks %d finished and %d were rejected, "+
				"so its waits cannot be compared: all must finish",
				p.run.Trace, p.run.TargetLoad, x.Name, p.run.Tasks, x.Finished, x.Rejected)
		}
	}
	return nil
}

// policy returns the result of the named policy.
func (r *QueueRun) policy(name string) *QueuePolicyResult {
	return &r.Policies[slices.IndexFunc(r.Policies, func(p QueuePolicyResult) bool { return p.Name == name })]
}
