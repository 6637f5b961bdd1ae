package serving

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// outlookAsker asks for a model's outlook before each of its arrivals, as a selector would, and for those of some others.
type outlookAsker struct {
	scheduler
	pool          *pool
	others, asked int
}

func askOutlooks(p *pool, others int) {
	p.sched = &outlookAsker{scheduler: p.sched, pool: p, others: others}
}

func (a *outlookAsker) Step(now work.Time, ev event.Event) []event.Command {
	if arrival, ok := ev.(event.RequestArrived); ok {
		a.pool.control.Outlook(now, arrival.Model)
		for range a.others { // They take turns, so most are not awake.
			a.asked++
			a.pool.control.OutlookWithPool(now, engineName(a.asked%len(a.pool.traffic.Models)))
		}
	}
	return a.scheduler.Step(now, ev)
}

// TestScoreboard asks only for the outlook of each arrival's own model, which is cheap.
func TestOutlookChangesNoCommand(t *testing.T) {
	t.Parallel()
	for name, gpus := range map[string]int{"team-mixed": 4, "autoscaled-team": 64, "office-even-480": 8} {
		var digests []string
		for _, asks := range []bool{false, true} {
			traffic, c, _ := rowNamed(name).Generate(1)
			traffic.Until = traffic.From + 10*time.Minute
			p := newPool(traffic, gpus, c, teamObjectives)
			commands := watchCommands(p)
			if asks {
				askOutlooks(p, 3)
			}
			p.run()
			digests = append(digests, commands.String())
		}
		t.Logf("%s: %s alone, and %s with outlooks", name, digests[0], digests[1])
		unittest.Equal(t, name, digests[1], digests[0])
	}
}

func selectorMeans(t *testing.T, s SelectorScenario) (ours, first, warm SelectorScore) {
	t.Helper()
	mean := func(rule string) SelectorScore {
		score, err := s.Mean(rule, 1, 3)
		unittest.Contains(t, rule, err, "")
		t.Logf("%s: %+v", rule, score)
		unittest.Equal(t, rule+": failed requests", score.Selected.Failed+score.Direct.Failed, 0)
		return score
	}
	return mean(RuleGpupool), mean(RuleFirstChoice), mean(RuleWarm)
}

func TestSelectorHalvesTheWaitOfAnOffice(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	ours, first, warm := selectorMeans(t, SelectorScenarios()[0])
	if ours.Selected.MeanTTFTS > warm.Selected.MeanTTFTS/2 || ours.Selected.Good < 0.95 {
		t.Error("want at most half the wait of llama-swap's rule, and 95 % good requests")
	}
	if ours.Preferred < 0.7 || ours.ModelChanges > 0.03 {
		t.Error("want the preferred model for 70 % of the requests, and another model than before for at most 3 % of the follow-ups")
	}
	if ours.Direct.Good < first.Direct.Good || ours.Swaps > first.Swaps {
		t.Error("want the direct callers to lose nothing by the selector, and no more swaps")
	}
}

func TestSelectorWakesItsPreferredModelAgain(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	ours, first, warm := selectorMeans(t, SelectorScenarios()[1])
	if ours.Preferred < 0.6 || warm.Preferred > 0.2 {
		t.Error("want the preferred model for 60 % of the requests, in a scenario where llama-swap's rule starves it")
	}
	if ours.Selected.MeanTTFTS > first.Selected.MeanTTFTS || ours.Selected.Good < 0.99 || ours.Direct.Good < first.Direct.Good {
		t.Error("want 99 % good requests, and nobody worse off than with the first choice")
	}
}

func TestRemoteCoversAnOffice(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	for _, s := range SelectorScenarios()[2:] {
		var scores []SelectorScore
		for _, rule := range []string{RuleGpupool, RuleWarm, RuleFirstChoice} {
			score, err := s.Mean(rule, 1, 1)
			unittest.Contains(t, rule, err, "")
			t.Logf("%s, %s: %+v", s.Name, rule, score)
			scores = append(scores, score)
		}
		if ours := scores[0]; ours.Selected.Failed > 0 || ours.Selected.Good < 0.95 || ours.Selected.Good < scores[1].Selected.Good {
			t.Errorf("%s: want no failure, and 95 %% good requests, which is no fewer than with llama-swap's rule", s.Name)
		}
		unittest.Equal(t, "tokens out without a remote", scores[2].TokensOut, 0)
	}
}
