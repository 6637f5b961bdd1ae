package bench

import (
	"fmt"
	"math"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/sim"
)

// ElasticTarget is what a scenario should reach, and whether it did.
type ElasticTarget struct {
	Target
	Got *float64 `json:"got"`
	Met bool     `json:"met"`
	Why string   `json:"why,omitempty"` // it was not met

	Bound     *float64 `json:"bound,omitempty"`     // no policy can do better than this on the workload
	BoundIs   string   `json:"bound_is,omitempty"`  //
	Forbidden bool     `json:"forbidden,omitempty"` // by the bound: it cannot be met
}

// bounded says how well a target can be met at all.
func (s *ElasticScenario) bounded(bound *float64, is string) {
	t := &s.Targets[len(s.Targets)-1]
	t.Bound, t.BoundIs = bound, is
	t.Forbidden = bound != nil && !t.Met && t.missedBy(*bound) > 0
}

// checkTargets compares the scenario's figures with its targets.
func (s *ElasticScenario) checkTargets() {
	least := func(name string, x float64, got *float64, why string) { s.addTarget(Target{name, &x, nil}, got, why) }
	most := func(name string, x float64, got *float64, why string) { s.addTarget(Target{name, nil, &x}, got, why) }
	if s.ShadowError != nil {
		most("shadow_error", 0.10, new(math.Abs(*s.ShadowError)), "it takes every task to be on any host with the same chance, and a wake to be late only where no GPU may be taken: where popular tasks share a host, or the search is held to requests that wait for other reasons, it is off")
	}
	alone := "with a GPU for each task, and no move"
	switch {
	case s.Name == "market":
		least("saving", 0.82, s.Saving, "on fewer GPUs too many requests find their model parked and must wait for another to leave: suspend and resume are a second and the time of its memory over PCIe each")
		s.bounded(new(1-float64(s.Bound)/float64(s.GPUsStatic)), s.BoundIs)
		least("started_within_10s", 1-mostLate, s.Within, "even a GPU for each task does not start so many in time")
		s.bounded(s.WithinStatic, alone)
		most("slowdown_p95", mostSlow, s.SlowdownP95, "a service is at 4 requests at once and they come in bursts, so some wait on any number of GPUs; parking adds its price, and fewer GPUs the wait for one")
		s.bounded(s.SlowdownStatic, alone)
	case s.Name == "notebooks":
		least("started_within_10s", 1-mostLate, s.Within, "a cell of a parked notebook must wait for a GPU and for its memory")
		s.bounded(s.WithinStatic, alone)
		most("idle_pooled", notebookIdle, s.IdlePooled, "between two cells a notebook keeps its GPU, as every wake is felt, and loading, suspending and resuming hold a GPU without computing")
		most("slowdown_p95", mostSlow, s.SlowdownP95, "a cell after a pause waits until its notebook is resumed, which is more than a tenth of a short cell")
		s.bounded(s.SlowdownStatic, alone)
		if s.Beside != nil {
			least("work_done", 1, ratio(s.Beside.Hours, s.Beside.HoursApart), "the training beside the notebooks does less than on GPUs of its own")
		}
	case s.OverCommon != nil:
		most("over_common", 1.10, s.OverCommon, "a pool borrows only when more than one of its tasks wait and the lender has nobody in line, and a gang never spans pools")
		most("slowdown_p95", mostSlow, s.SlowdownP95, "tasks wait in line: the search holds all ways to a wait, not to a slowdown")
	default:
		most("idle_while_waiting", 0.05, s.IdleWaiting, fmt.Sprintf("a task keeps its GPUs while it loads and between the phases in which it computes, and does so in %.2g of the time; tasks of several GPUs, which have %.2g of the GPU time, never share one", 1-s.computing, s.several))
		s.bounded(new(max(0, 1-sharedMost*s.computing)), fmt.Sprintf("on average over all GPU time, with %d tasks on each GPU that never compute at the same time; with one on each it is %.3g", sharedMost, 1-s.computing))
		most("slowdown_p95", mostSlow, s.SlowdownP95, "on the most GPUs that were tried more tasks still waited in line")
	}
}

// sharedMost is how many tasks share a GPU at most.
const sharedMost = 4

// addTarget records a target and its figure. why explains a miss.
func (s *ElasticScenario) addTarget(target Target, got *float64, why string) {
	t := ElasticTarget{Target: target, Got: got}
	switch {
	case got == nil:
		t.Why = "nothing to tell it by: nobody waited"
	case target.missedBy(*got) > 0:
		t.Why = why
	default:
		t.Met = true
	}
	s.Targets = append(s.Targets, t)
}

// Page shows the scenarios and which targets were met.
func (r *ElasticResult) Page(wide bool) htmlreport.Page {
	all := htmlreport.Section{Title: "Workloads, apart and pooled"}
	targets := htmlreport.Section{Title: "Targets", Head: []string{"scenario", "target", "wanted", "got", "bound", "met"}}
	met, of, forbidden, silent := 0, 0, 0, 0
	for i := range r.Scenarios {
		s := &r.Scenarios[i]
		all.AddRow(s.cells(wide)...)
		for k := range s.Targets {
			t := &s.Targets[k]
			word := "no: " + t.Why
			switch of++; {
			case t.Met:
				met, word = met+1, "yes"
			case t.Got == nil:
				silent++
			case t.Forbidden:
				forbidden, word = forbidden+1, "cannot be: the bound is "+t.BoundIs
			}
			targets.Rows = append(targets.Rows, []string{s.Name, t.Name, t.describe(threeDigits), orDash(t.Got, threeDigits), orDash(t.Bound, threeDigits), word})
		}
	}
	targets.After = []string{fmt.Sprintf("targets met: %d of %d; a bound of the workload forbids %d, and %d cannot be told", met, of, forbidden, silent)}
	return htmlreport.Page{Title: "GPUs that idle, given away", Sections: []htmlreport.Section{all, targets}, Notes: r.Notes}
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
		gpus("shadow said", s.GPUsShadow),
		gpus("bound", s.Bound),
		figure("saving", s.Saving, htmlreport.Percent),
		figure("idle apart", s.IdleStatic, htmlreport.Percent),
		figure("idle pooled", s.IdlePooled, htmlreport.Percent),
		figure("unused pooled", s.UnusedPooled, htmlreport.Percent).If(wide),
		figure("idle, some wait", s.IdleWaiting, htmlreport.Percent).If(wide),
		figure("unused, some wait", s.UnusedWaiting, htmlreport.Percent).If(wide),
		figure("in 10 s apart", s.WithinStatic, htmlreport.Percent),
		figure("in 10 s", s.Within, htmlreport.Percent),
		figure("mean wait ratio", s.WaitMeanRatio, threeDigits).If(wide),
		figure("p99 wait", s.WaitP99S, sim.Seconds).If(wide),
		figure("slowdown p95", s.SlowdownP95, threeDigits),
		figure("apart", s.SlowdownStatic, threeDigits).If(wide),
		figure("of a task", s.SlowdownTasks, threeDigits).If(wide),
		figure("moves/task", s.MovesPerTask, threeDigits),
		htmlreport.Col("ran", "%.1f s", s.WallS).If(wide),
	}
}

func threeDigits(x float64) string { return fmt.Sprintf("%.3g", x) }

// elasticNotes says what a reader must know to take the numbers for what they are.
func elasticNotes(r *ElasticResult) []string {
	out := []string{
		"market: apart is a GPU for each service; pooled is the fewest GPUs, in hosts of 8 and a smaller last one, each with 2 TiB of main memory, with which 90 % of requests begin within 10 s of coming; that target is met by construction",
		"notebooks: apart is a GPU for each notebook at once, and GPUs of its own for training; pooled is the fewest GPUs with which all targets hold and as much training is done; where there is a number, they are met by construction",
		"market: how soon idle services are parked is what let most requests begin in time with seeds 1 to 4 on 44 GPUs, and 5 to 8 agreed; the saving differs from seed to seed, so look at several before believing one",
		fmt.Sprintf("a service that idled for %s, and a notebook that did for %s, is parked though nobody waits, so that whoever wakes finds a GPU free; parking and waking each take a second and the memory in use at 9.6 GiB/s", serviceAfter, notebookAfter),
		fmt.Sprintf("a service serves %d requests at once, a notebook %d; a request is not slowed by others at the same time", sim.InferenceAtOnce, sim.InteractiveAtOnce),
		"idle: of the time of GPUs that are held, that in which nothing on them computes: no request, no phase of 5 % or more; loading, suspending and resuming compute nothing. On notebooks it is of all GPUs of the pool, free ones too, as training always waits. While someone waits it is of all GPUs as well",
		"unused: 1 - mean utilisation of what is held: a GPU whose task computes 30 % is not idle, and 70 % of it is unused. Published shares of idle GPUs are the former, published utilisations the latter",
		"training: apart and pooled are the fewest GPUs, in hosts of 8, with which 95 % of tasks are slowed by no more than 1.10, in line or by others; met by construction, and as waits do not fall at every step a host or two more or less say nothing. Tasks on one GPU that compute more than it has each get on at 1/sum of their demand; services and notebooks have whole GPUs",
		fmt.Sprintf("silos: each way is held to a 99th percentile of waits of %s; a silo has hosts in proportion to what it needs apart", strings.TrimSuffix(siloP99.String(), "0s")),
		"slowdown: of a request (market, notebooks) or a task (the others), from coming to the end over what it takes with everything at hand, or over 10 s where that is more; JSON has the ratio to apart too, and of tasks with requests that of all their requests together",
	}
	for i := range r.Scenarios {
		s := &r.Scenarios[i]
		if s.Skipped != "" {
			out = append(out, s.Name+" did not run: "+s.Skipped)
			continue
		}
		out = append(out, fmt.Sprintf("%s: bound: %s", s.Name, s.BoundIs))
		for _, n := range s.notes {
			out = append(out, s.Name+": "+n)
		}
		if s.Synthetic != "" {
			out = append(out, s.Name+": synthetic: "+s.Synthetic)
		}
	}
	return out
}
