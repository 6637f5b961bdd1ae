package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// flexible submits a job that would run for ever, and accepts a time limit from least to most.
func (l membersLab) flexible(tenant string, gpus int, least, most time.Duration) *Task {
	s := onKinds(tenant, gpus)
	s.MinRuntime, s.MaxRuntime = least, most
	return l.run(s, 1000*time.Hour)
}

func (l membersLab) wantLimit(t *Task, want time.Duration) {
	l.t.Helper()
	if got := t.RunTimeLimit(); got != want {
		l.t.Fatalf("task %d has a time limit of %s, want %s", t.ID, got, want)
	}
}

func TestLowerLimitUsesTheHoursBeforeMaintenance(t *testing.T) {
	l := newMembersLab(t, 1)
	l.step(l.maintenance(3 * time.Hour))
	tooLong, job, fits := l.flexible("ann", 1, 4*time.Hour, 48*time.Hour), l.flexible("ann", 1, time.Hour, 48*time.Hour), l.flexible("bob", 1, time.Minute, time.Hour)
	l.after(0, "queued running running", tooLong, job, fits)
	l.wantLimit(job, 179*time.Minute)
	l.wantLimit(fits, time.Hour)
	if !l.e.AwaitsMaintenance(tooLong) {
		t.Error("the job whose minimum is too long is not said to wait for the maintenance")
	}
	l.refuses(ChangeSpec{Task: job.ID, MaxRuntime: new(48 * time.Hour)}, "would overlap the booking")
	l.after(3*time.Hour-time.Second, "failed", job)
	l.after(4*time.Hour+time.Minute, "running", tooLong)
	l.wantLimit(tooLong, 48*time.Hour)
	if job.Reason.Code != work.TimeLimitReached || job.PreemptionCount > 0 {
		t.Errorf("the job ended with %v after %d preemptions", job.Reason, job.PreemptionCount)
	}
}

func TestLoweredLimitLastsForOneAttempt(t *testing.T) {
	l := newMembersLab(t, 1)
	l.step(l.maintenance(3 * time.Hour))
	requeued, extended := l.flexible("ann", 1, time.Hour, 48*time.Hour), l.flexible("bob", 1, time.Hour, 48*time.Hour)
	l.after(time.Minute, "running running", requeued, extended)
	l.step(Unbook{ID: l.bookingOf("lim").ID})
	l.step(Requeue{Task: requeued.ID, By: "ann"})
	l.step(ChangeSpec{Task: extended.ID, MaxRuntime: new(48 * time.Hour)})
	l.after(5*time.Hour, "running running", requeued, extended)
	l.wantLimit(requeued, 48*time.Hour)
	if a := requeued.EarlierAttempts; len(a) != 1 || a[0].TimeLimit != 179*time.Minute || a[0].Code != work.Requeued || a[0].Ended.Sub(a[0].Started) < 59*time.Second {
		t.Errorf("its earlier attempts are %+v", a)
	}
}

func TestLowerLimitKeepsItsTurn(t *testing.T) {
	l := newMembersLab(t, 1)
	l.step(l.maintenance(5 * time.Hour))
	l.start("ann", 4, time.Hour)
	first := l.flexible("bob", 4, time.Hour, 48*time.Hour)
	l.after(time.Minute, "queued", first)
	if l.e.AwaitsMaintenance(first) {
		t.Error("a job that can start before the maintenance is said to wait for it")
	}
	l.after(time.Hour+time.Minute, "running queued", first, l.start("bob", 4, 2*time.Hour))
}

// The user whom a lower limit could hurt is the one whose GPUs are reserved or booked.
func TestLowerLimitDelaysNobody(t *testing.T) {
	lowered := 0
	for seed := range uint64(20) {
		startOfWide := func(withOthers bool) work.Time {
			l, r := newMembersLab(t, 1), rand.New(rand.NewPCG(seed, 1))
			minutes := func(most int) time.Duration { return time.Duration(1+r.IntN(most)) * time.Minute }
			l.start("ann", 1, minutes(300))
			wide := l.start("bob", 4, time.Hour)
			l.step(Book{Tenant: "lim", Pool: "p", GPUs: 2, From: l.now.Add(7*time.Hour + minutes(300)), Duration: time.Hour, Operator: true})
			var others []*Task
			for i := 0; withOthers && i < 8; i++ {
				others = append(others, l.flexible("eve", 1+r.IntN(2), minutes(200), 48*time.Hour))
			}
			l.pass(l.now.Add(14 * time.Hour))
			for _, o := range others {
				if o.PreemptionCount > 0 || o.RunTimeLimit() < o.Spec.MinRuntime {
					t.Errorf("seed %d: task %d has a limit of %s, and %d preemptions", seed, o.ID, o.RunTimeLimit(), o.PreemptionCount)
				}
				if o.LoweredLimit > 0 && o.StartedAt < wide.StartedAt {
					lowered++
				}
			}
			return wide.StartedAt
		}
		if alone, beside := startOfWide(false), startOfWide(true); alone == 0 || beside == 0 || beside > alone.Add(testConfig().Grace+time.Second) {
			t.Errorf("seed %d: the wide job starts at %s, and alone at %s", seed, beside.Text(), alone.Text())
		}
	}
	if lowered < 10 {
		t.Errorf("only %d tasks were backfilled with a lower limit", lowered)
	}
}

func TestMinimumAndThePoolsLimits(t *testing.T) {
	l := newRulesLab(t)
	l.wantLimit(l.flexible("ann", 1, time.Hour, 100*time.Hour), 72*time.Hour)
	l.wantLimit(l.flexible("ann", 1, 10*time.Hour, 0), 10*time.Hour)
	s := onKinds("ann", 1)
	s.MinRuntime = 80 * time.Hour
	l.refuses(SubmitWithDefaults{Spec: s}, "is 72h")
	s.MaxRuntime = time.Hour
	l.refuses(SubmitWithDefaults{Spec: s}, "above the time limit")

	queued := l.flexible("bob", 1, 2*time.Hour, 4*time.Hour)
	l.step(ChangeSpec{Task: queued.ID, MaxRuntime: new(time.Hour)}) // The advice to set a shorter limit must work.
	l.wantLimit(queued, time.Hour)
}
