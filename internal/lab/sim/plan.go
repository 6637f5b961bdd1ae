package sim

import (
	"context"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// Plan is a capacity plan: the number of GPUs that a trace needs with static allocation and with pooling. The wait
// targets are the queue waits of static allocation on the given cluster. Saving compares the smallest cluster of each
// kind that meets those targets, so an oversized cluster does not inflate it.
type Plan struct {
	Trace         string       `json:"trace"`
	Synthetic     string       `json:"synthetic,omitempty"`
	Seed          uint64       `json:"seed"`
	Cluster       string       `json:"cluster"`
	GPUsInCluster int          `json:"gpus_cluster"`     // the given cluster
	GPUsStatic    int          `json:"gpus_static"`      // the fewest that meet the wait targets when static
	GPUsPooled    int          `json:"gpus_pooled"`      // the fewest that meet them when pooled
	LowerBound    int          `json:"gpus_lower_bound"` // for any scheduler
	Saving        float64      `json:"saving"`           // 1 - pooled/static
	WaitMean      float64      `json:"wait_mean_s"`      // the wait targets
	WaitP99       float64      `json:"wait_p99_s"`
	Runs          int          `json:"runs"` // simulations run
	WallS         float64      `json:"wall_s"`
	Static        PolicyResult `json:"static"` // on gpus_static
	Pooled        PolicyResult `json:"pooled"` // on gpus_pooled
	Notes         []string     `json:"notes,omitempty"`
}

// Page renders the plan.
func (p *Plan) Page(bool) htmlreport.Page {
	out := htmlreport.Page{Title: fmt.Sprintf("%s on hosts like those of %s", p.Trace, p.Cluster), Notes: p.Notes}
	if p.Synthetic != "" {
		out.Intro = append(out.Intro, "synthetic: "+p.Synthetic)
	}
	out.Intro = append(out.Intro, fmt.Sprintf("wait targets: mean %s, 99th percentile %s (static on all %d GPUs)",
		Seconds(p.WaitMean), Seconds(p.WaitP99), p.GPUsInCluster))
	row := func(name string, gpus int, c PolicyResult) []string {
		return []string{name, fmt.Sprint(gpus), fmt.Sprintf("%.1f", c.GPUsMean), htmlreport.Percent(c.IdleFraction)}
	}
	out.Sections = []htmlreport.Section{{
		Head: []string{"", "GPUs", "in use, mean", "idle share of held"},
		Rows: [][]string{row("static needs", p.GPUsStatic, p.Static), row("pooled needs", p.GPUsPooled, p.Pooled),
			{"no scheduler can do with fewer than", fmt.Sprint(p.LowerBound), "", ""}},
		Conclusions: []string{fmt.Sprintf("saving: %.1f %% (%d runs of the trace in %.1f s)", 100*p.Saving, p.Runs, p.WallS)},
	}}
	return out
}

// planner searches cluster sizes.
type planner struct {
	setup  Setup
	target *Outcome // static on the whole cluster
	runs   int
	report func(string)
}

// MakePlan searches for the smallest static and pooled clusters. The hosts must be identical. If report is not
// nil, it is called with a description of each run.
func MakePlan(ctx context.Context, s Setup, cluster string, report func(string)) (*Plan, error) {
	for _, h := range s.Hosts {
		if len(h.GPUs) == 0 || len(h.GPUs) != len(s.Hosts[0].GPUs) || h.GPUs[0].Model != s.Hosts[0].GPUs[0].Model {
			return nil, fmt.Errorf("a plan needs hosts that are alike, and %s differs from %s: give one shape, such as --hosts 200x8xH100-80GB",
				h.Name, s.Hosts[0].Name)
		}
	}
	if s.Until > 0 {
		s.Trace = s.Trace.Until(s.Until) // all of the shorter trace must finish
		s.Until = 0
	}
	began := time.Now()
	p := &planner{setup: s, report: report}
	if p.report == nil {
		p.report = func(string) {}
	}
	p.report(fmt.Sprintf("static on all %d GPUs", GPUCount(s.Hosts)))
	target, err := Run(ctx, s, work.Static)
	if err != nil {
		return nil, err
	}
	if target.Rejected > 0 {
		return nil, fmt.Errorf("%d of %d tasks could never run on %s: give a larger cluster, so that the plan covers the whole trace",
			target.Rejected, target.Tasks, cluster)
	}
	p.target = target
	p.runs = 1
	gpusPerHost := len(s.Hosts[0].GPUs)
	bound := lowerBound(s.Trace, s.Hosts, target.WaitMean, target.WaitP99)
	minHosts := max((bound+gpusPerHost-1)/gpusPerHost, 1)
	static, staticOutcome, err := p.fewestHosts(ctx, work.Static, minHosts)
	if err != nil {
		return nil, err
	}
	pooled, pooledOutcome, err := p.fewestHosts(ctx, work.Dynamic, minHosts)
	if err != nil {
		return nil, err
	}
	return &Plan{
		Trace:         s.Trace.Name,
		Synthetic:     s.Trace.Synthetic,
		Seed:          s.Seed,
		Cluster:       cluster,
		GPUsInCluster: GPUCount(s.Hosts),
		GPUsStatic:    static * gpusPerHost,
		GPUsPooled:    pooled * gpusPerHost,
		LowerBound:    bound,
		Saving:        1 - float64(pooled)/float64(static),
		WaitMean:      target.WaitMean,
		WaitP99:       target.WaitP99,
		Runs:          p.runs,
		WallS:         time.Since(began).Seconds(),
		Static:        staticOutcome.PolicyResult,
		Pooled:        pooledOutcome.PolicyResult,
		Notes:         notes(s),
	}, nil
}

// fewestHosts finds the fewest hosts on which a mode meets the wait targets.
func (p *planner) fewestHosts(ctx context.Context, mode work.PoolMode, minHosts int) (int, *Outcome, error) {
	high, best := len(p.setup.Hosts), p.target
	try := func(hosts int) (*Outcome, bool, error) { return p.meetsTarget(ctx, mode, hosts) }
	if mode != work.Static { // The static run on all hosts is the target itself.
		o, ok, err := try(high)
		if err != nil {
			return 0, nil, err
		}
		best = o
		if !ok {
			return 0, nil, fmt.Errorf("pooled on all %d hosts waits longer than static does (mean %.1f s, p99 %.1f s): give a larger cluster",
				high, p.target.WaitMean, p.target.WaitP99)
		}
	}
	return Fewest(minHosts, high, best, try)
}

// Fewest bisects for the smallest n in [low, high] that try accepts. It assumes that high is accepted, with
// outcome best, and that results improve with n, which holds only approximately.
func Fewest(low, high int, best *Outcome, try func(n int) (x *Outcome, good bool, err error)) (int, *Outcome, error) {
	for low < high {
		mid := (low + high) / 2
		switch x, good, err := try(mid); {
		case err != nil:
			return 0, nil, err
		case good:
			high, best = mid, x
		default:
			low = mid + 1
		}
	}
	return high, best, nil
}

func (p *planner) meetsTarget(ctx context.Context, mode work.PoolMode, hosts int) (*Outcome, bool, error) {
	s := p.setup
	s.Hosts = s.Hosts[:hosts]
	name := "pooled"
	if mode == work.Static {
		name = "static"
	}
	p.report(fmt.Sprintf("%s on %d GPUs", name, GPUCount(s.Hosts)))
	// Give up once a task is rejected, or the waits so far exceed the target's mean over the whole trace.
	budget := p.target.WaitMean * float64(len(s.Trace.Tasks)) * (1 + 1e-9)
	s.abortIf = func(r *recorder) bool { return r.waitSum > budget || r.out.Rejected > 0 }
	o, err := Run(ctx, s, mode)
	if err != nil {
		return nil, false, err
	}
	p.runs++
	return o, !o.Aborted && o.Finished >= p.target.Finished &&
		o.WaitMean <= p.target.WaitMean*(1+1e-9) && o.WaitP99 <= p.target.WaitP99, nil
}
