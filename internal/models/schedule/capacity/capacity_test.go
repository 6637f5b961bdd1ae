package capacity

import (
	"math"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const (
	start  = work.Time(time.Hour)
	window = time.Minute
)

func usual() Situation { return Situation{HasModels: true, Limit: math.MaxInt} }

func planned(p Plan) (a Account) {
	a.Replan(start, window, p)
	return a
}

func TestPlanDecides(t *testing.T) {
	for _, c := range []struct {
		name string
		Plan
		want Decision
	}{
		{"its hold", Plan{Hold: 2, Spare: 2, Present: 3, InUse: true}, Decision{2, 0, Margin}},
		{"free GPUs", Plan{Hold: 2, Spare: 4, Present: 2, InUse: true}, Decision{2, 2, FreeGPUs}},
		{"evictions", Plan{Hold: 2, Spare: 2, Present: 2, InUse: true, Evicts: true}, Decision{2, 1, Evictions}},
		{"no model in use", Plan{Hold: 2, Spare: 4, Present: 2}, Decision{0, 0, Margin}},
	} {
		unittest.Equal(t, c.name, Decide(start, planned(c.Plan), usual()), c.want)
	}
}

func TestLowerPlanAppliesLater(t *testing.T) {
	a := planned(Plan{Hold: 3, InUse: true})
	a.Replan(start.Add(window), window, Plan{Hold: 1, InUse: true})
	unittest.Equal(t, "after one window", Decide(start, a, usual()), Decision{3, 0, RecentPeak})
	a.Replan(start.Add(2*window), window, Plan{Hold: 1, InUse: true})
	unittest.Equal(t, "after two", Decide(start, a, usual()), Decision{1, 0, Margin})
}

func TestClaimAddsOneSlotForAWhile(t *testing.T) {
	a, s := planned(Plan{Hold: 2, InUse: true}), usual()
	a.Claim(start, Cordon, 2)
	a.Claim(start, Rollout, 2)
	unittest.Equal(t, "two claims", Decide(start, a, s), Decision{3, 0, Rollout})
	unittest.Equal(t, "at their end", Decide(a.ClaimEnd(), a, s), Decision{2, 0, Margin})
	unittest.Equal(t, "without models", Decide(start, a, Situation{Limit: 9}).Workers, 2)
	unittest.Equal(t, "under a limit", Decide(start, a, Situation{HasModels: true, Limit: 1}).Workers, 1)
	s.BorrowedSlots = 1
	unittest.Equal(t, "with a borrowed slot", Decide(start, a, s).Workers, 2)
}

func TestTakenWorkerIsReplacedFromFreeGPUs(t *testing.T) {
	a, s := planned(Plan{Hold: 1, Spare: 1, Present: 1, InUse: true}), usual()
	a.NoteTaken()
	s.Present = 1
	unittest.Equal(t, "without cold models", Decide(start, a, s), Decision{1, 0, Margin})
	s.MayPrewarm = true
	unittest.Equal(t, "with some", Decide(start, a, s), Decision{1, 1, Rewarm})
	a.NoteJoined()
	unittest.Equal(t, "once it is replaced", Decide(start, a, s), Decision{1, 0, Margin})
}

func TestRequestDoesNotWaitForThePlan(t *testing.T) {
	s := usual()
	s.Active = true
	unittest.Equal(t, "without a place", Decide(start, Account{}, s), Decision{1, 0, NoPlace})
	s.BorrowedSlots = 1
	unittest.Equal(t, "with a borrowed slot", Decide(start, Account{}, s).Workers, 0)
}

func TestLostWorkerIsReplacedOnlyForARequest(t *testing.T) {
	p := Plan{Hold: 2, Spare: 3, Present: 1, InUse: true}
	a := planned(p)
	a.Claim(start, Rollout, 2)
	a.Forgo(1)
	a.Replan(start, window, p)
	unittest.Equal(t, "while idle", Decide(start, a, usual()), Decision{1, 0, Margin})
	unittest.Equal(t, "two requests end that once", []bool{a.Resume(), a.Resume()}, []bool{true, false})
	a.Replan(start, window, p)
	unittest.Equal(t, "afterwards", Decide(start, a, usual()), Decision{2, 1, FreeGPUs})
}
