package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// claimLab is a server on which Eve has parked a task.
type claimLab struct {
	*harness
	t      *testing.T
	parked *Task
}

func newClaimLab(t *testing.T, gpus int, maxIdle time.Duration, s work.Spec) claimLab {
	l := claimLab{harness: newHarness(0, testConfig(), nil), t: t}
	l.setUp(work.Pool{MinRuntime: 10 * time.Minute, TimeLimits: []work.TimeLimit{{MaxIdle: maxIdle}}}, 1, gpus, work.Tenant{Name: "ann"}, work.Tenant{Name: "eve"})
	l.parked = l.park(s)
	t.Cleanup(func() {
		if err := l.e.Check(); err != nil || l.err != nil {
			t.Error(err, l.err)
		}
	})
	return l
}

func (l claimLab) park(s work.Spec) *Task {
	s.Tenant, s.Class = "eve", work.Interactive
	t := l.run(s, 1000*time.Hour)
	l.step(SetTerminalAttached{Task: t.ID, Attached: false})
	l.step(Park{Task: t.ID, By: "eve"})
	return t
}

func (l claimLab) run(s work.Spec, runs time.Duration) *Task {
	s.Request.GPUs = max(s.Request.GPUs, 1)
	return l.e.Task(l.submit(s, runs))
}

func (l claimLab) job(runs time.Duration) *Task { return l.run(work.Spec{Tenant: "ann"}, runs) }

func (l claimLab) wake(t *Task) { l.step(Wake{Task: t.ID, By: "eve"}) }

// after lets time pass, and then checks the states of some tasks.
func (l claimLab) after(d time.Duration, want string, tasks ...*Task) {
	l.t.Helper()
	l.pass(l.now.Add(d) + 1)
	var got []string
	for _, t := range tasks {
		got = append(got, string(t.State))
	}
	if strings.Join(got, " ") != want {
		l.t.Fatalf("got %s, want %s", got, want)
	}
}

func shell(onIdle work.IdleAction) (s work.Spec) {
	s.Terminal = work.Terminal{Cols: 80, Rows: 24}
	s.OnIdle = onIdle
	return s
}

func TestClaimEndsAtTheIdleLimit(t *testing.T) {
	l := newClaimLab(t, 1, time.Hour, shell(work.IdlePark))
	job, next := l.job(time.Hour), l.job(time.Hour)
	l.after(59*time.Minute, "queued", job)
	l.after(time.Minute, "parked running", l.parked, job)
	if l.e.Usage("eve").MemMiB == 0 {
		t.Error("the parked task's memory does not count")
	}
	l.wake(l.parked)
	l.after(59*time.Minute, "parked running", l.parked, job)
	for listsAll, want := range map[bool]string{true: "held by task 2", false: "held by a task of another tenant"} { // map order is irrelevant: independent
		if x, _ := l.e.ExplainTo(Viewer{ListsAllTasks: listsAll}, l.parked.ID); !strings.Contains(x.Reason.Msg, want) {
			t.Errorf("got %q, want %q", x.Reason.Msg, want)
		}
	}
	l.after(time.Minute, "running succeeded queued", l.parked, job, next)
}

func TestOnlyAForgottenShellLosesItsClaimWithoutALimit(t *testing.T) {
	for i, s := range []work.Spec{shell(""), shell(work.IdlePark), shell(work.IdleKeep), {}} {
		l := newClaimLab(t, 1, 0, s)
		l.after(24*time.Hour, "parked", l.parked)
		gaveUp := l.job(time.Hour)
		l.after(time.Hour, "queued", gaveUp)
		l.step(Cancel{Task: gaveUp.ID})
		l.after(time.Hour, "parked", l.parked)
		job := l.job(time.Hour)
		l.after(179*time.Minute, "queued", job)
		x, _ := l.e.Explain(job.ID)
		if isEndless := i > 0; x.NeedsIdleLimit != isEndless || len(l.e.IdleWithoutLimit("p")) != min(i, 1) {
			t.Errorf("case %d: the admin is told of max_idle: %t", i, x.NeedsIdleLimit)
		}
		l.after(time.Minute, []string{"running", "queued"}[min(i, 1)], job)
	}
}

func TestWakeWithoutAClaimPreemptsOnlyByConsent(t *testing.T) {
	l := newClaimLab(t, 2, time.Hour, shell(""))
	l.after(time.Hour, "parked", l.parked)
	elsewhere := l.job(time.Hour)
	agreed := l.run(work.Spec{Tenant: "ann", Elastic: work.Elastic{Requeue: new(true)}}, time.Hour)
	l.wake(l.parked)
	l.after(time.Minute, "running running queued", l.parked, elsewhere, agreed)
}

func TestWakeWithoutAClaimStaysWithinTheLimit(t *testing.T) {
	l := newClaimLab(t, 2, time.Hour, shell(""))
	l.step(SetTenant{work.Tenant{Name: "eve", LimitGPUs: 1}})
	own := l.run(work.Spec{Tenant: "eve"}, time.Hour)
	l.after(time.Hour, "running", own)
	l.wake(l.parked)
	l.after(time.Minute, "parked running", l.parked, l.job(10*time.Minute))
	l.after(time.Hour, "running", l.parked)
}

func TestWakesWithoutAClaimPassATaskOnce(t *testing.T) {
	l := newClaimLab(t, 1, time.Hour, shell(""))
	l.after(time.Hour, "parked", l.parked)
	second := l.park(shell(""))
	l.wake(l.parked)
	l.after(time.Minute, "parked", l.parked) // The second one still has its claim.
	l.after(time.Hour, "running", l.parked)
	l.step(Park{Task: l.parked.ID, By: "eve"})
	l.after(time.Hour, "parked parked", l.parked, second)

	l.job(time.Hour)
	passed := l.job(time.Hour)
	l.wake(l.parked)
	l.wake(second)
	l.after(time.Hour, "running parked queued", l.parked, second, passed)
	l.step(Cancel{Task: l.parked.ID})
	l.after(0, "parked running", second, passed)
	l.after(time.Hour, "running", second)
}

func TestWakeWithoutAClaimGathersItsGPUs(t *testing.T) {
	l := newClaimLab(t, 2, time.Hour, work.Spec{Request: work.Request{GPUs: 2}})
	l.after(time.Hour, "parked", l.parked)
	l.job(100 * time.Hour)
	l.wake(l.parked)
	later := l.job(time.Hour)
	l.after(47*time.Hour, "queued", later)
	l.after(62*time.Minute, "running", later) // No GPU is kept behind an endless job.
}

func TestWakeGoesBeforeItsTenantsSweep(t *testing.T) {
	l := newClaimLab(t, 2, time.Hour, shell(""))
	l.step(SetTenant{Tenant: work.Tenant{Name: "eve", LimitGPUs: 1}})
	l.after(time.Hour, "parked", l.parked)
	first, second := l.run(work.Spec{Tenant: "eve"}, time.Hour), l.run(work.Spec{Tenant: "eve"}, 9*time.Hour)
	onItsGPU := l.job(2 * time.Hour)
	l.wake(l.parked)
	l.after(2*time.Hour, "running succeeded succeeded queued", l.parked, first, onItsGPU, second)
}

func TestExpectedStartIsTheEndOfTheClaim(t *testing.T) {
	l := newClaimLab(t, 1, time.Hour, shell(""))
	job := l.job(time.Hour)
	if got, want := l.e.estimator.EstimateStarts("p")[job.ID].Likely, l.now.Add(time.Hour); got != want {
		t.Errorf("it is expected at %s, want %s", got.Text(), want.Text())
	}
}

func TestWakeIsToldOfItsGuarantee(t *testing.T) {
	l := newClaimLab(t, 1, time.Hour, shell(""))
	l.step(SetTenant{Tenant: work.Tenant{Name: "eve", GuaranteeGPUs: 1}})
	l.after(time.Hour, "parked", l.parked)
	borrower := l.job(10 * time.Hour)
	l.wake(l.parked)
	if x, _ := l.e.Explain(l.parked.ID); !strings.Contains(x.Reason.Msg, "guaranteed quota allows that from") {
		t.Errorf("got %q", x.Reason.Msg)
	}
	l.after(time.Hour, "running queued", l.parked, borrower)
}

func TestOwnTimeLimitIsWarnedOf(t *testing.T) {
	l := newClaimLab(t, 2, 0, shell(""))
	job := l.run(work.Spec{Tenant: "ann", MaxRuntime: time.Hour}, 2*time.Hour)
	if early, due := job.WarningAt(l.now.Add(49*time.Minute)), job.WarningAt(l.now.Add(50*time.Minute)); early != "" || due == "" {
		t.Errorf("the warning is %q after 49 minutes, and %q after 50", early, due)
	}
}

func TestWakeDoesNotYieldToItsOwnVictim(t *testing.T) {
	l := newClaimLab(t, 1, time.Hour, shell(""))
	l.after(time.Hour, "parked", l.parked)
	l.job(time.Hour)
	passed := l.run(work.Spec{Tenant: "ann", Elastic: work.Elastic{Requeue: new(true)}}, 10*time.Hour)
	l.wake(l.parked)
	l.after(time.Hour, "running queued", l.parked, passed)
	l.step(Park{Task: l.parked.ID, By: "eve"})
	l.after(2*time.Hour, "parked running", l.parked, passed)
	l.wake(l.parked)
	l.after(time.Minute, "running queued", l.parked, passed)
	if passed.Epoch != 1 {
		t.Errorf("the victim was started %d times", passed.Epoch)
	}
}

func TestClaimEndsOnTimeAfterARestart(t *testing.T) {
	l := newClaimLab(t, 1, time.Hour, shell(""))
	id := l.job(time.Hour).ID
	state, err := l.e.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	e, err := Restore(l.e.env.Cfg, state)
	if err != nil {
		t.Fatal(err)
	}
	l.harness = &harness{e: e, now: l.now, runs: l.runs, ends: l.ends, started: l.started}
	l.step(ResendAfterRecovery{})
	l.after(59*time.Minute, "queued", e.Task(id))
	l.after(time.Minute, "running", e.Task(id))
}
