package serving

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

var record = flag.Bool("record", false, "run all seeds of the selected rows of TestScoreboard, and write their results")

const (
	scoreboardFile = "testdata/scoreboard.txt"
	scoreboardHead = "scenario                         seed  gpus   good  from0 failed   held  nodes needed  moves\n"
)

// result is one line of the scoreboard. Shares are in percent, and moves count from the end of the first hour.
type result struct {
	name                                                      string
	seed                                                      uint64
	gpus, good, fromStart, failed, held, nodes, needed, moves float64
}

func (r result) String() string {
	return fmt.Sprintf("%-32s %4d %5.0f %6.1f %6.1f %6.0f %6.1f %6.1f %6.0f %6.0f", r.name, r.seed, r.gpus, r.good, r.fromStart, r.failed, r.held, r.nodes, r.needed, r.moves)
}

func readScoreboard(t *testing.T) (all []result) {
	t.Helper()
	text, err := os.ReadFile(scoreboardFile)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(strings.TrimPrefix(string(text), scoreboardHead)) {
		var r result
		if _, err := fmt.Sscan(line, &r.name, &r.seed, &r.gpus, &r.good, &r.fromStart, &r.failed, &r.held, &r.nodes, &r.needed, &r.moves); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		all = append(all, r)
	}
	return all
}

// extremes returns the best and the worst of each of a scenario's figures over its seeds.
func extremes(all []result, name string) (best, worst result) {
	for _, r := range all {
		if r.name != name {
			continue
		}
		best, worst = cmp.Or(best, r), cmp.Or(worst, r)
		best.good, best.failed, best.held = max(best.good, r.good), min(best.failed, r.failed), min(best.held, r.held)
		worst.good, worst.failed, worst.held = min(worst.good, r.good), max(worst.failed, r.failed), max(worst.held, r.held)
		worst.fromStart, worst.needed, worst.nodes = min(worst.fromStart, r.fromStart), max(worst.needed, r.needed), max(worst.nodes, r.nodes)
	}
	return best, worst
}

// moveCounter counts the engines that end for a move or a resize after some time.
type moveCounter struct {
	scheduler
	from  work.Time
	moves float64
}

func (m *moveCounter) Step(now work.Time, ev schedule.Event) []schedule.Command {
	out := m.scheduler.Step(now, ev)
	for _, c := range out {
		if x, ok := c.(schedule.Transition); ok && now > m.from && x.Phase == phase.Stopped && (x.Code == schedule.Moved || x.Code == schedule.Resized) {
			m.moves++
		}
	}
	return out
}

// measure runs one seed of the row, and checks its targets.
func (r row) measure(t *testing.T, seed uint64) result {
	t.Helper()
	traffic, c, err := r.Generate(seed)
	if err != nil {
		t.Fatal(err)
	}
	p := newPool(traffic, r.GPUs, c, r.objectives())
	counter := &moveCounter{scheduler: p.sched, from: epoch.Add(traffic.From + time.Hour)}
	p.sched = counter
	s, needed := p.runWithNeed()
	got := result{r.Name, seed, float64(r.GPUs), 100 * s.ClientSLO.Good, 100 * s.GoodFromStart, float64(s.Failed), s.MeanGPUs, s.MeanHosts, float64(needed), counter.moves}
	t.Logf("%s; the median answer takes %.1f s", got, s.ClientSLO.Total.P50)
	if s.EndedEarly || s.Overcommits > 0 || s.ClientSLO.Good < r.Target {
		t.Errorf("seed %d: want %.0f %% good; stuck: %t; out of memory %d times", seed, 100*r.Target, s.EndedEarly, s.Overcommits)
	}
	most, limited := map[string]float64{"autoscaled-even": 6.5, "autoscaled-team": 24, "autoscaled-cluster": 85, "autoscaled-peak": 5}[r.Name]
	if limited && (s.MeanGPUs > most || s.Failed > 0) {
		t.Errorf("seed %d: want at most %g GPUs, and no failure", seed, most)
	}
	return got
}

// TestScoreboard fails if a scenario's first seed is worse than recorded, by more than the spread over its seeds.
func TestScoreboard(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	for _, r := range allRows() {
		t.Run(r.Name, func(t *testing.T) {
			if *record {
				r.record(t)
				return
			}
			t.Parallel()
			all := readScoreboard(t)
			i := slices.IndexFunc(all, func(x result) bool { return x.name == r.Name })
			if i < 0 {
				t.Fatal("it is not on the scoreboard: run this test with -record")
			}
			const rounding = 0.1
			best, worst := extremes(all, r.Name)
			was, got := all[i], r.measure(t, all[i].seed)
			if was.good-got.good > best.good-worst.good+rounding || got.failed-was.failed > worst.failed-best.failed ||
				got.held-was.held > worst.held-best.held+rounding {
				t.Errorf("it got worse; to accept that, run this test with -record\n%s%s\n%s", scoreboardHead, was, got)
			}
		})
	}
}

func (r row) record(t *testing.T) {
	t.Helper()
	var all []result
	for _, seed := range r.seeds {
		all = append(all, r.measure(t, seed))
	}
	all = append(all, slices.DeleteFunc(readScoreboard(t), func(x result) bool { return x.name == r.Name })...)
	slices.SortStableFunc(all, func(a, b result) int { return cmp.Compare(a.name, b.name) })
	text := []byte(scoreboardHead)
	for _, x := range all {
		text = fmt.Appendln(text, x)
	}
	if err := os.WriteFile(scoreboardFile, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestDocsAgreeWithScoreboard checks each table row that names a scenario in backquotes, by the headings of its columns.
func TestDocsAgreeWithScoreboard(t *testing.T) {
	t.Parallel()
	all, published := readScoreboard(t), map[string]bool{}
	for _, file := range []string{"docs/numbers.md", "README.md"} {
		text, err := os.ReadFile("../../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		for table := range strings.SplitSeq(string(text), "\n\n") {
			head, body, _ := strings.Cut(table, "\n")
			for line := range strings.Lines(body) {
				_, name, _ := strings.Cut(line, "| `")
				name, _, _ = strings.Cut(name, "`")
				if _, worst := extremes(all, name); worst.name != "" {
					published[name] = true
					checkCells(t, strings.Split(head, "|"), strings.Split(line, "|"), worst)
				}
			}
		}
	}
	for _, r := range allRows() {
		if !published[r.Name] {
			t.Errorf("%s is not both on the scoreboard and in the docs", r.Name)
		}
	}
}

func checkCells(t *testing.T, headings, cells []string, r result) {
	t.Helper()
	figures := map[string]string{
		"GPUs": fmt.Sprint(r.gpus), "good": fmt.Sprintf("%.1f %%", r.good), "from minute 0": fmt.Sprintf("%.1f %%", r.fromStart), "failed": fmt.Sprint(r.failed),
		"held": fmt.Sprintf("%.1f", r.held), "nodes": fmt.Sprintf("%.1f", r.nodes), "needed": fmt.Sprint(r.needed),
	}
	for i, heading := range headings {
		if want, ok := figures[strings.TrimSpace(heading)]; ok && strings.Trim(cells[i], " *") != want {
			t.Errorf("%s:%sis%sin the docs, and %s on the scoreboard", r.name, heading, cells[i], want)
		}
	}
}
