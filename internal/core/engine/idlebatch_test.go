package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// newBatchStory has a job that works on the CPU beside its only GPU, in a pool whose idle limit is two minutes.
func newBatchStory(t *testing.T, onIdle work.IdleAction, gpus, submit string) notebookScenario {
	s := notebookScenario{newStory(Config{Models: testModels}), t}
	s.step(t, SetPools{[]work.Pool{{Name: "p", Mode: work.Dynamic, Booking: work.BookingRules{MaxDuration: time.Hour, MaxAdvance: 24 * time.Hour, MaxPerTenant: 1},
		TimeLimits: []work.TimeLimit{{MaxIdle: 2 * time.Minute}}, Elastic: work.PoolElastic{
			OnIdle: map[work.Class]work.IdleAction{work.Training: onIdle}, IdleTimeout: map[work.Class]time.Duration{work.Training: time.Minute}}}}})
	s.play("tenant a", "tenant b", "hosts\nh0 gpus="+gpus+"xH100-80GB cpu=64 mem=512GiB", submit, "obey")
	return s
}

func (s notebookScenario) wantStates(when string, want ...work.State) {
	s.t.Helper()
	for i, state := range want {
		if got := s.e.Task(work.TaskID(i + 1)); got.State != state {
			s.t.Fatalf("%s: task %d is %s (%s), want %s", when, got.ID, got.State, got.Reason.Msg, state)
		}
	}
}

func TestIdleLimitParksABatchJobOnlyForOthers(t *testing.T) {
	for _, onIdle := range []work.IdleAction{work.IdleKeep, work.IdlePark} {
		s := newBatchStory(t, onIdle, "1", "submit a gpus=1")
		s.idle(6*time.Minute, true)
		if moves := s.e.Task(1).Moves; moves > 0 {
			t.Fatalf("with on-idle %s, it was parked %d times for nobody", onIdle, moves)
		}
		s.play("submit b gpus=1", "submit b gpus=1", "obey")
		s.wantStates("when jobs wait", work.Parked, work.StateRunning, work.Queued)
		s.play("cancel 2", "obey")
		s.wantStates("while one still waits", work.Parked, work.StateCancelled, work.StateRunning)
		s.play("cancel 3", "obey")
		s.wantStates("when they have ended", work.StateRunning)
	}
}

func TestIdleLimitFreesQuotaForTheOwnersJob(t *testing.T) {
	s := newBatchStory(t, work.IdleKeep, "2", "submit a gpus=1")
	s.play("tenant a limit=1", "submit a gpus=1", "obey")
	s.wantStates("at the quota limit", work.StateRunning, work.Queued)
	s.idle(3*time.Minute, true)
	s.wantStates("at the idle limit", work.Parked, work.StateRunning)
	s.play("cancel 2", "obey")
	s.wantStates("when the quota is free", work.StateRunning)
}

func TestIdleLimitFreesQuotaForTheOwnersWorkOnAnotherHost(t *testing.T) {
	const hosts = "hosts\nh0 gpus=1xH100-80GB cpu=64 mem=512GiB\nh1 gpus=1xH100-80GB cpu=64 mem=512GiB"
	s := newBatchStory(t, work.IdleKeep, "1", "submit a gpus=1")
	s.play(hosts, "tenant a limit=1", "submit a gpus=1 hosts=h1", "obey")
	s.idle(3*time.Minute, true)
	s.wantStates("when a job waits", work.Parked, work.StateRunning)

	s.play("park 2", "obey", "tick 1h", "obey", "wake 1", "obey")
	s.idle(3*time.Minute, true)
	s.wantStates("while that one is parked", work.StateRunning, work.Parked)
	s.play("wake 2", "obey")
	s.wantStates("when it is woken", work.Parked, work.StateRunning)
}

func TestIdleLimitParksNoJobForOneThatWaitsForItsEnd(t *testing.T) {
	s := newBatchStory(t, work.IdleKeep, "2", "submit a gpus=1")
	s.play("tenant a limit=1 max-running=1", "submit a gpus=1", "obey")
	s.idle(3*time.Minute, true)
	s.wantStates("at the idle limit", work.StateRunning, work.Queued)
	s.play("tenant a limit=1 max-running=2", "obey")
	s.wantStates("once parking helps", work.Parked, work.StateRunning)

	s = newBatchStory(t, work.IdleKeep, "2", "submit a gpus=1 array=0-1%1")
	s.play("tenant a limit=1", "obey")
	s.idle(3*time.Minute, true)
	s.wantStates("at the limit of its array", work.StateRunning, work.Queued)
}

func TestIdleLimitStillEndsAndHandParkingStays(t *testing.T) {
	s := newBatchStory(t, work.IdleKeep, "1", "submit a gpus=1/2")
	s.idle(3*time.Minute, true)
	s.wantStates("if it cannot be parked", work.StateCancelled)

	s = newBatchStory(t, work.IdleKeep, "1", "submit a gpus=1")
	s.idle(3*time.Minute, true)
	s.play("park 1", "obey", "tick 1h", "obey")
	s.wantStates("if its user parked it", work.Parked)
}

func TestResumedBatchJobStaysPastItsIdleLimit(t *testing.T) {
	for _, onIdle := range []work.IdleAction{work.IdleKeep, work.IdlePark} {
		s := newBatchStory(t, onIdle, "1", "submit a gpus=1")
		s.idle(6*time.Minute, true)
		s.play("submit b gpus=1", "obey", "cancel 2", "obey")
		s.idle(4*time.Second, true)
		s.play("submit b gpus=1", "obey")
		s.wantStates("when the next job comes", work.Parked, work.StateCancelled, work.StateRunning)

		s.play("cancel 3", "obey", "tick 2s", "used 1 1 for=2s")
		s.idle(time.Minute, true)
		s.play("submit b gpus=1", "obey")
		s.wantStates("once it has used its GPU", work.StateRunning, work.StateCancelled, work.StateCancelled, work.Queued)
	}
}

func TestBatchJobThatItsUserWakesGetsANewIdleLimit(t *testing.T) {
	s := newBatchStory(t, work.IdleKeep, "1", "submit a gpus=1")
	s.idle(3*time.Minute, true)
	s.play("submit b gpus=1", "obey", "wake 1", "cancel 2", "obey")
	s.idle(time.Minute, true)
	s.play("submit b gpus=1", "obey")
	s.wantStates("within that limit", work.StateRunning, work.StateCancelled, work.Queued)
}

func TestSparedBatchJobOutlastsAShortageOfHostMemory(t *testing.T) {
	s := newBatchStory(t, work.IdleKeep, "1", "submit a gpus=1 cpu=1 mem=1GiB")
	sample := func(d time.Duration) {
		for range d / (2 * time.Second) {
			s.play("tick 2s", "used 1 0 for=2s mem=40000", "obey")
		}
	}
	sample(3 * time.Minute)
	s.play("submit b gpus=0 mem=300GiB", "submit b gpus=0 mem=180GiB", "submit b gpus=1 cpu=1 mem=1GiB", "obey")
	sample(3 * time.Minute)
	s.wantStates("while it cannot be parked", work.StateRunning, work.StateRunning, work.StateRunning, work.Queued)
	for _, d := range []time.Duration{time.Minute, 110 * time.Second, 10 * time.Minute} {
		s.play("restore", "obey", "used 2 0 for=2s") // Another task's sample comes first.
		sample(d)
	}
	s.wantStates("after restarts", work.StateRunning, work.StateRunning, work.StateRunning, work.Queued)
	s.play("cancel 2", "obey")
	s.wantStates("once it can", work.Parked, work.StateCancelled, work.StateRunning, work.StateRunning)
}

func TestRestartSparesNoJobThatWasOnlyWarned(t *testing.T) {
	for _, submit := range []string{"submit a gpus=1/2", "submit a gpus=1 mem=480GiB"} {
		s := newBatchStory(t, work.IdleKeep, "1", submit)
		for i := range 200 {
			if s.play("tick 2s", "used 1 0 for=2s mem=40000", "obey"); i == 55 {
				s.play("restore", "tick 20s", "obey")
			}
		}
		s.wantStates(submit, work.StateCancelled)
	}
}

// TestStillPoolParksABatchJobOnce draws the reasons for which tasks wait, several at a time. Nothing ends, so the job has
// no reason to move twice.
func TestStillPoolParksABatchJobOnce(t *testing.T) {
	parked := 0
	for seed := range uint64(400) {
		r := rand.New(rand.NewPCG(seed, 127))
		gpus := 2 + r.IntN(3)
		s := newBatchStory(t, work.IdleKeep, fmt.Sprint(gpus), "submit a gpus=1 cpu=1 mem=1GiB")
		p := s.e.pools.all[0].Pool
		p.LatencyReserveGPUs = pickOf(r, 0.0, 0, 1)
		s.step(t, SetPools{[]work.Pool{p}})
		var story []string
		for _, tenant := range []string{"a", "b"} {
			story = append(story, "tenant "+tenant+pickOf(r, "", " limit=2", " limit=2 max-running=1", " limit=1", " guarantee=1"))
		}
		for range 1 + r.IntN(4) {
			story = append(story, fmt.Sprintf("submit %s gpus=%d cpu=%d mem=1GiB%s",
				pickOf(r, "a", "b"), 1+r.IntN(2), pickOf(r, 1, 1, 40), pickOf(r, "", "", " no-preempt")))
		}
		if r.IntN(2) == 0 {
			story = append(story, fmt.Sprint("cordon ", gpus-1))
		}
		s.play(append(story, "obey")...)
		for range 9 {
			s.play("tick 20s", "used 1 0 for=20s", "obey")
		}
		parks := s.e.Task(1).Moves
		parked += min(parks, 1)
		if parks > 1 {
			t.Errorf("seed %d: it was parked %d times, with %g of %d GPUs reserved, after %q", seed, parks, p.LatencyReserveGPUs, gpus, story)
		}
	}
	if parked < 100 {
		t.Errorf("only %d draws parked the job", parked)
	}
}

func TestParkThatLetsNobodyStartIsNotRepeated(t *testing.T) {
	for gpus, waitsForMore := range map[string][]string{
		"4": {"tenant a limit=2", "submit a gpus=1", "submit a gpus=2"},
		"1": {"submit b gpus=0 cpu=40", "submit b gpus=1 cpu=40 mem=1GiB"},
	} {
		s := newBatchStory(t, work.IdleKeep, gpus, "submit a gpus=1 cpu=1 mem=1GiB")
		s.play(append(waitsForMore, "obey")...)
		s.idle(10*time.Minute, true)
		s.wantStates(waitsForMore[0], work.Parked, work.StateRunning, work.Queued)
		if parks := s.e.Task(1).Moves; parks != 1 {
			t.Errorf("%s: it was parked %d times", waitsForMore[0], parks)
		}
		s.play("cancel 3", "obey")
		s.wantStates("once that task is gone", work.StateRunning)
	}
}

func TestBookingParksASparedBatchJobAtOnce(t *testing.T) {
	for _, submit := range []string{"submit a gpus=1", "submit a gpus=1 no-preempt"} {
		for _, in := range []time.Duration{0, 5 * time.Hour} {
			s := newBatchStory(t, work.IdleKeep, "1", submit)
			s.idle(3*time.Minute, true)
			s.step(t, Book{"b", "p", 1, s.now.Add(in), time.Hour, "bob", true})
			s.play("obey", "tick 1s", "obey")
			s.wantStates("once its GPU is booked", work.Parked)
			s.play("unbook 1", "obey")
			s.wantStates("without the booking", work.StateRunning)
		}
	}
}

// TestSparedBatchJobIsParkedBeforeAnyPreemption draws a task that may preempt. The spared job's GPU is enough for it, so
// neither that job nor the busy one beside it may lose its work.
func TestSparedBatchJobIsParkedBeforeAnyPreemption(t *testing.T) {
	seeds := uint64(300)
	if testing.Short() {
		seeds = 40
	}
	for seed := range seeds {
		r := rand.New(rand.NewPCG(seed, 128))
		gpus := 1 + r.IntN(2)
		options := " gpus=1 cpu=1 mem=1GiB priority=low" + pickOf(r, "", " requeue")
		s := newBatchStory(t, pickOf(r, work.IdleKeep, work.IdlePark), fmt.Sprint(gpus), "submit a"+options)
		p := s.e.pools.all[0].Pool
		p.PreemptLower = true
		s.step(t, SetPools{[]work.Pool{p}})
		s.idle(6*time.Minute, true)
		story := []string{"obey"}
		if gpus == 2 { // It has less unsaved work, so it is the cheaper victim.
			story = append(story, "submit a"+options, "obey", "tick 1s")
		}
		story = append(story, pickOf(r,
			[]string{},
			[]string{"restore", "obey"},
			[]string{"restore", "obey", "tick 2s", "used 1 0 for=2s"},
			[]string{"restore", "obey", "tick 20s", "used 1 0 for=20s"},
			[]string{"submit b gpus=1 cpu=1 mem=1GiB", "obey", fmt.Sprint("cancel ", gpus+1), "obey"},
		)...)
		story = append(story, pickOf(r,
			[]string{"tenant b guarantee=1", "submit b gpus=1 cpu=1 mem=1GiB"},
			[]string{"submit a gpus=1 cpu=1 mem=1GiB priority=high"},
			[]string{fmt.Sprint("tenant a limit=", gpus), "submit a gpus=1 cpu=1 mem=1GiB priority=high"},
		)...)
		s.play(story...)
		for range pickOf(r, 0, 6) { // A park can take longer than the pause between two searches.
			s.play("tick 2s")
		}
		for range 35 { // This outlasts the grace period after a restart.
			s.play("obey", "tick 2s")
		}
		arrival := s.e.Task(work.TaskID(len(s.e.tasks)))
		preempted := s.e.Task(1).PreemptionCount + s.e.Task(work.TaskID(gpus)).PreemptionCount
		if preempted > 0 || s.e.Task(1).State != work.Parked || arrival.State != work.StateRunning {
			t.Errorf("seed %d: %d preemptions, the job is %s and the arrival %s, after %q", seed, preempted, s.e.Task(1).State, arrival.State, story)
			continue
		}
		s.play(fmt.Sprint("cancel ", arrival.ID), "obey")
		s.wantStates(fmt.Sprint("seed ", seed, ", when the arrival has ended"), work.StateRunning)
	}
}

func TestWokenNotebookParksASparedBorrower(t *testing.T) {
	s := newBatchStory(t, work.IdleKeep, "1", "submit a gpus=1 requeue begin=1m")
	s.play("submit b gpus=1 class=interactive", "obey", "park 2", "obey", "tick 1m", "obey")
	s.idle(6*time.Minute, true)
	s.wantStates("before the wake", work.StateRunning, work.Parked)
	s.play("wake 2", "obey")
	s.wantStates("after it", work.Parked, work.StateRunning)
}
