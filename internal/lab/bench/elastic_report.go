package bench

import (
	"fmt"
	"math"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/sim"
)

// This file checks and reports the benchmark for reclaiming idle GPUs. Each scenario runs one workload twice, on
// dedicated and on shared GPUs, and compares the GPUs needed and the delay to users. The report uses these labels:
//
//   - "apart" is static allocation, with dedicated GPUs, and "pooled" is the same workload on shared GPUs.
//   - "shadow estimate" is the pooled GPU count that shadow mode predicted from the static run.
//   - "some wait" restricts a figure to the time in which at least one task was waiting.
//   - "in 10 s" is the fraction that started within 10 s, and "ran" is the wall time of the scenario.
//   - "cannot be" marks a target that no policy could meet, because even the workload's bound misses it.

// ElasticTarget is one target of a scenario, with the measured value.
type ElasticTarget struct {
	Target
	Measured   *float64 `json:"got"`
	Met        bool     `json:"met"`
	MissReason string   `json:"why,omitempty"` // explains a miss

	Bound            *float64 `json:"bound,omitempty"` // no policy can do better than this on the workload
	BoundDescription string   `json:"bound_is,omitempty"`
	Infeasible       bool     `json:"forbidden,omitempty"` // Bound misses the target too
}

// setLastBound attaches a bound and its description to the most recently added target.
func (s *ElasticScenario) setLastBound(bound *float64, description string) {
	t := &s.Targets[len(s.Targets)-1]
	t.Bound = bound
	t.BoundDescription = description
	t.Infeasible = bound != nil && !t.Met && t.missedBy(*bound) > 0
}

// checkTargets compares the scenario's figures with its targets.
func (s *ElasticScenario) checkTargets() {
	atLeast := func(name string, x float64, measured *float64, missReason string) {
		s.addTarget(Target{name, &x, nil}, measured, missReason)
	}
	atMost := func(name string, x float64, measured *float64, missReason string) {
		s.addTarget(Target{name, nil, &x}, measured, missReason)
	}
	if s.ShadowError != nil {
		atMost("shadow_error", 0.10, new(math.Abs(*s.ShadowError)), "the estimate assumes that tasks are spread evenly over hosts, "+
			"and that a wake is late only if no GPU is available; "+
			"it is off when popular tasks share a host or requests wait for other reasons")
	}

	dedicated := "the result with one GPU per task and no parking"
	switch {
	case s.Name == "market": // serving many models
		atLeast("saving", 0.82, s.Saving,
			"on fewer GPUs too many requests wait for a model swap; suspend and resume each take a second plus the PCIe transfer")
		s.setLastBound(new(1-float64(s.Bound)/float64(s.GPUsStatic)), s.BoundDescription)
		atLeast("started_within_10s", 1-maxLateFraction, s.StartedWithin10s, "too many requests start late even with one GPU per task")
		s.setLastBound(s.StartedWithin10sStatic, dedicated)
		atMost("slowdown_p95", maxSlowdown, s.SlowdownP95,
			"bursts exceed a service's concurrency of 4 on any number of GPUs; parking and waiting for a GPU add to that")
		s.setLastBound(s.SlowdownStatic, dedicated)
	case s.Name == "notebooks":
		atLeast("started_within_10s", 1-maxLateFraction, s.StartedWithin10s,
			"a cell of a parked notebook must wait for a GPU and for its memory")
		s.setLastBound(s.StartedWithin10sStatic, dedicated)
		atMost("idle_pooled", maxIdleFraction, s.IdlePooled,
			"a notebook keeps its GPU between cells to avoid wake latency, and loading, suspending and resuming count as idle")
		atMost("slowdown_p95", maxSlowdown, s.SlowdownP95,
			"the first cell after a pause waits for a resume, which slows a short cell by over 10 %")
		s.setLastBound(s.SlowdownStatic, dedicated)
		if s.Training != nil {
			atLeast("work_done", 1, ratio(s.Training.Hours, s.Training.HoursStatic), "training completes less work than on dedicated GPUs")
		}
	case s.RatioToSinglePool != nil: // the silos scenarios, in which per-tenant pools borrow from each other
		atMost("over_common", 1.10, s.RatioToSinglePool,
			"a pool borrows only when it has more than one task queued and the lender has none, and a gang never spans pools")
		atMost("slowdown_p95", maxSlowdown, s.SlowdownP95, "tasks queue: the clusters are sized for a wait target, not for slowdown")
	default: // the training scenarios
		atMost("idle_while_waiting", 0.05, s.IdleWhileQueued, fmt.Sprintf("tasks hold their GPUs while loading and between compute phases, "+
			"%.2g of the time; multi-GPU tasks, with %.2g of the GPU time, never share",
			1-s.busyFraction, s.multiGPUFraction))

		// For example, 4 tasks that each compute 20 % of the time leave their GPU idle at least 20 % of the time.
		s.setLastBound(new(max(0, 1-maxSharers*s.busyFraction)), fmt.Sprintf(
			"on average over all GPU time, with %d tasks on each GPU that never compute at the same time; with one on each it is %.3g",
			maxSharers, 1-s.busyFraction))
		atMost("slowdown_p95", maxSlowdown, s.SlowdownP95, "too many tasks queued even on the largest cluster tried")
	}
}

// maxSharers is the most tasks that may share a GPU.
const maxSharers = 4

// addTarget records a target and its measured value. missReason is reported if the target is missed.
func (s *ElasticScenario) addTarget(target Target, measured *float64, missReason string) {
	t := ElasticTarget{Target: target, Measured: measured}
	switch {
	case measured == nil:
		t.MissReason = "not measurable: no task waited"
	case target.missedBy(*measured) > 0:
		t.MissReason = missReason
	default:
		t.Met = true
	}
	s.Targets = append(s.Targets, t)
}

// Page shows the scenarios and which targets were met.
func (r *ElasticResult) Page(wide bool) htmlreport.Page {
	all := htmlreport.Section{Title: "Workloads, apart and pooled"}
	targets := htmlreport.Section{Title: "Targets", Head: []string{"scenario", "target", "wanted", "got", "bound", "met"}}
	var met, total, infeasible, unmeasured int
	for i := range r.Scenarios {
		s := &r.Scenarios[i]
		all.AddRow(s.cells(wide)...)
		for k := range s.Targets {
			t := &s.Targets[k]
			verdict := "no: " + t.MissReason
			total++
			switch {
			case t.Met:
				met++
				verdict = "yes"
			case t.Measured == nil:
				unmeasured++
			case t.Infeasible:
				infeasible++
				verdict = "cannot be: the bound is " + t.BoundDescription
			}
			targets.AddTextRow(s.Name, t.Name, t.describe(threeDigits), orDash(t.Measured, threeDigits), orDash(t.Bound, threeDigits), verdict)
		}
	}

	targets.Conclusions = []string{fmt.Sprintf("targets met: %d of %d; %d are unreachable for the workload, and %d are not measurable",
		met, total, infeasible, unmeasured)}
	return htmlreport.Page{Title: "Reclaiming idle GPUs", Sections: []htmlreport.Section{all, targets}, Notes: r.Notes}
}

// cells is the scenario's row in the table of workloads.
func (s *ElasticScenario) cells(wide bool) []htmlreport.Cell {
	gpus := func(head string, n int) htmlreport.Cell {
		if n == 0 {
			return htmlreport.Col(head, "-")
		}
		return htmlreport.Col(head, "%d", n)
	}
	figure := func(head string, x *float64, format func(float64) string) htmlreport.Cell {
		return htmlreport.Col(head, "%s", orDash(x, format))
	}
	return []htmlreport.Cell{
		htmlreport.Col("scenario", "%s", s.Name),
		gpus("GPUs apart", s.GPUsStatic),
		gpus("pooled", s.GPUsPooled),
		gpus("shadow estimate", s.GPUsShadow),
		gpus("bound", s.Bound),
		figure("saving", s.Saving, htmlreport.Percent),
		figure("idle apart", s.IdleStatic, htmlreport.Percent),
		figure("idle pooled", s.IdlePooled, htmlreport.Percent),
		figure("unused pooled", s.UnusedPooled, htmlreport.Percent).If(wide),
		figure("idle, some wait", s.IdleWhileQueued, htmlreport.Percent).If(wide),
		figure("unused, some wait", s.UnusedWhileQueued, htmlreport.Percent).If(wide),
		figure("in 10 s apart", s.StartedWithin10sStatic, htmlreport.Percent),
		figure("in 10 s", s.StartedWithin10s, htmlreport.Percent),
		figure("mean wait ratio", s.WaitMeanRatio, threeDigits).If(wide),
		figure("p99 wait", s.WaitP99S, sim.Seconds).If(wide),
		figure("slowdown p95", s.SlowdownP95, threeDigits),
		figure("apart", s.SlowdownStatic, threeDigits).If(wide),      // the p95 slowdown with dedicated GPUs
		figure("of a task", s.SlowdownPerTask, threeDigits).If(wide), // the pooled p95, with requests summed per task
		figure("moves/task", s.MovesPerTask, threeDigits),
		htmlreport.Col("ran", "%.1f s", s.WallS).If(wide),
	}
}

func threeDigits(x float64) string { return fmt.Sprintf("%.3g", x) }

// elasticNotes returns the method and caveats to print with the result.
func elasticNotes(r *ElasticResult) []string {
	out := []string{
		"market: apart (static) is one GPU per service. " +
			"Pooled is the fewest GPUs on which 90 % of requests start within 10 s, so that target is met by construction. " +
			"Hosts have up to 8 GPUs and 2 TiB of memory",
		"notebooks: apart is one GPU per concurrent notebook, plus dedicated GPUs for training. " +
			"Pooled is the fewest GPUs that meet all targets and complete as much training, " +
			"so the targets are met by construction if any size does",
		"market: the idle timeout was tuned on seeds 1 to 4 with 44 GPUs, and confirmed on seeds 5 to 8. " +
			"The saving varies by seed, so compare several",
		fmt.Sprintf("services are parked after %s idle and notebooks after %s, even with an empty queue, "+
			"so that a waking task finds a free GPU. Parking and waking each take a second plus the memory transfer at 9.6 GiB/s",
			serviceIdleTimeout, notebookIdleTimeout),
		fmt.Sprintf("a service serves %d requests at once, a notebook %d; a request is not slowed by others at the same time",
			sim.InferenceConcurrency, sim.InteractiveConcurrency),
		"idle: the share of allocated GPU time with no request and no phase of 5 % utilisation or more, including loading, " +
			"suspending and resuming. For notebooks, and in the columns for waiting tasks, free GPUs count too",
		"unused: 1 - mean utilisation of allocated GPUs. A GPU at 30 % is not idle, but is 70 % unused. " +
			"Published idle shares correspond to idle, and published utilisation to unused",
		"training: apart and pooled are the fewest GPUs, in hosts of 8, with a p95 slowdown of at most 1.10, " +
			"so that target is met by construction. Waits are not monotonic in cluster size, so one or two hosts are noise. " +
			"Tasks that oversubscribe a GPU run at 1/(total demand); services and notebooks have whole GPUs",
		fmt.Sprintf("silos: every configuration is sized for a p99 wait of %s; "+
			"hosts are divided in proportion to each silo's needs in isolation",
			strings.TrimSuffix(siloP99.String(), "0s")),
		"slowdown: time from arrival to completion / max(uncontended time, 10 s), per request for market and notebooks, " +
			"otherwise per task. The JSON also has the ratio to apart, and request slowdown summed per task",
	}
	for i := range r.Scenarios {
		s := &r.Scenarios[i]
		if s.Skipped != "" {
			out = append(out, s.Name+" did not run: "+s.Skipped)
			continue
		}
		out = append(out, fmt.Sprintf("%s: bound: %s", s.Name, s.BoundDescription))
		for _, n := range s.notes {
			out = append(out, s.Name+": "+n)
		}
		if s.Synthetic != "" {
			out = append(out, s.Name+": synthetic: "+s.Synthetic)
		}
	}
	return out
}
