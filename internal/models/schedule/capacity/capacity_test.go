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

// asked is what a Decision asks of the pool.
type asked struct {
	Workers, Spare int
	Cause          Cause
}

func decide(now work.Time, a Account, s Situation) asked {
	d := Decide(now, a, s)
	return asked{d.Workers, d.Spare, d.Cause}
}

func planned(p Plan) (a Account) {
	a.Replan(start, window, p)
	return a
}

func TestPlanDecides(t *testing.T) {
	for _, c := range []struct {
		name string
		Plan
		want asked
	}{
		{"its hold", Plan{Hold: 2, Spare: 2, Present: 3, InUse: true}, asked{2, 0, Margin}},
		{"free GPUs", Plan{Hold: 2, Spare: 4, Present: 2, InUse: true}, asked{2, 2, FreeGPUs}},
		{"evictions", Plan{Hold: 2, Spare: 2, Present: 2, InUse: true, Evicts: true}, asked{2, 1, Evictions}},
		{"no model in use", Plan{Hold: 2, Spare: 4, Present: 2}, asked{0, 4, FreeGPUs}},
	} {
		unittest.Equal(t, c.name, decide(start, planned(c.Plan), usual()), c.want)
	}
}

func TestLowerPlanAppliesLater(t *testing.T) {
	a := planned(Plan{Hold: 3, InUse: true})
	a.Replan(start.Add(window), window, Plan{Hold: 1, Present: 3, InUse: true})
	unittest.Equal(t, "after one window", decide(start, a, usual()), asked{3, 0, RecentPeak})
	forgetful := a
	forgetful.ForgetPeak()
	forgetful.Replan(start.Add(window), window, Plan{Hold: 1, InUse: true})
	unittest.Equal(t, "once a model has become resident", decide(start, forgetful, usual()), asked{1, 0, Margin})
	a.Replan(start.Add(2*window), window, Plan{Hold: 1, InUse: true})
	unittest.Equal(t, "after two", decide(start, a, usual()), asked{1, 0, Margin})
}

func TestClaimAddsOneSlotForAWhile(t *testing.T) {
	a, s := planned(Plan{Hold: 2, InUse: true}), usual()
	a.Claim(start, Cordon, 2)
	a.Claim(start, Rollout, 2)
	unittest.Equal(t, "two claims", decide(start, a, s), asked{3, 0, Rollout})
	unittest.Equal(t, "at their end", decide(a.ClaimEnd(), a, s), asked{2, 0, Margin})
	unittest.Equal(t, "without models", decide(start, a, Situation{Limit: 9}).Workers, 2)
	unittest.Equal(t, "under a limit", decide(start, a, Situation{HasModels: true, Limit: 1}).Workers, 1)
	s.BorrowedSlots = 1
	unittest.Equal(t, "with a borrowed slot", decide(start, a, s).Workers, 2)
}

func TestTakenWorkerIsReplacedFromFreeGPUs(t *testing.T) {
	a, s := planned(Plan{Hold: 1, Spare: 1, Present: 1, InUse: true}), usual()
	a.NoteTaken()
	s.Present = 1
	unittest.Equal(t, "without cold models", decide(start, a, s), asked{1, 0, Margin})
	s.MayPrewarm = true
	unittest.Equal(t, "with some", decide(start, a, s), asked{1, 1, Rewarm})
	a.NoteJoined()
	unittest.Equal(t, "once it is replaced", decide(start, a, s), asked{1, 0, Margin})
}

func TestRequestDoesNotWaitForThePlan(t *testing.T) {
	s := usual()
	s.Active = true
	unittest.Equal(t, "without a place", decide(start, Account{}, s), asked{1, 0, NoPlace})
	s.BorrowedSlots = 1
	unittest.Equal(t, "with a borrowed slot", decide(start, Account{}, s).Workers, 0)
}

func TestLostWorkerIsReplacedOnlyForARequest(t *testing.T) {
	p := Plan{Hold: 2, Spare: 3, Present: 1, InUse: true}
	a := planned(p)
	a.Claim(start, Rollout, 2)
	a.Forgo(1)
	a.Replan(start, window, p)
	unittest.Equal(t, "while idle", decide(start, a, usual()), asked{1, 0, Margin})
	unittest.Equal(t, "two requests end that once", []bool{a.Resume(), a.Resume()}, []bool{true, false})
	a.Replan(start, window, p)
	unittest.Equal(t, "afterwards", decide(start, a, usual()), asked{2, 1, FreeGPUs})
}

func TestResidentReplicasHaveWorkersBeyondThePlan(t *testing.T) {
	a, s := planned(Plan{Hold: 2, Present: 3, InUse: true}), usual()
	s.Present, s.Housed = 3, 4
	unittest.Equal(t, "all housed", Decide(start, a, s), Decision{Workers: 6, Cause: Margin, Surplus: 1})
	s.Lacking = 2
	unittest.Equal(t, "two lacking", Decide(start, a, s), Decision{Workers: 9, Cause: Resident, Surplus: 1})
}
