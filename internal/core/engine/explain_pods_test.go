package engine

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestBudgetInTheWayIsNamed(t *testing.T) {
	for name, c := range map[string]struct {
		guarantee       float64
		gpus, protected int
		unknown, named  bool
	}{
		"it keeps guaranteed GPUs":      {guarantee: 3, gpus: 2, protected: 2, named: true},
		"other borrowers make room":     {guarantee: 3, gpus: 2, protected: 1},
		"the task has no guarantee":     {gpus: 2, protected: 2},
		"the budgets cannot be listed":  {guarantee: 3, gpus: 2, protected: 2, unknown: true},
		"the task exceeds a guarantee":  {guarantee: 1, gpus: 2, protected: 3},
		"it protects all the borrowers": {guarantee: 1, gpus: 1, protected: 3, named: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFloorLab(t, 3, work.Floor{}, work.Tenant{Name: "b", GuaranteeGPUs: c.guarantee})
			protected := map[work.TaskID]bool{}
			for i := range 3 {
				if borrower := l.job(1, work.Spec{MaxRuntime: time.Hour}); i < c.protected {
					protected[borrower.ID] = true
				}
			}
			l.step(Protect{protected})
			l.step(NotePodObstacles{BudgetsUnknown: c.unknown})
			x, _ := l.e.Explain(l.job(c.gpus, work.Spec{Tenant: "b"}).ID)
			kept := l.e.KeptByBudgets()
			if strings.Contains(x.Reason.Msg, "another tenant's PodDisruptionBudget") != c.named || len(kept) > 0 != c.named {
				t.Errorf("the reason is %q, and budgets keep %v", x.Reason.Msg, kept)
			}
			if slices.ContainsFunc(kept, func(id work.TaskID) bool { return !protected[id] }) {
				t.Errorf("budgets keep %v, but protect only %v", kept, protected)
			}
			promises := x.Start != StartEstimate{} || strings.Contains(x.Reason.Msg, ", start ")
			if promises == c.named {
				t.Errorf("the start is %+v, and the reason is %q", x.Start, x.Reason.Msg)
			}
		})
	}
}

func TestLongGracePeriodIsNamed(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{}, work.Tenant{Name: "b", GuaranteeGPUs: 1})
	borrower := l.job(1, work.Spec{Grace: 10 * time.Minute})
	l.pass(l.now.Add(11 * time.Minute))
	owner, behind := l.job(1, work.Spec{Tenant: "b", Hold: true}), l.job(1, work.Spec{Hold: true})

	// From here on no command is carried out, so the victim does not end.
	l.e.Step(l.now, Hold{Task: owner.ID})
	l.e.Step(l.now, Hold{Task: behind.ID})
	terminate := func(grace time.Duration) work.Time {
		end := work.Termination{Grace: grace, Until: l.now.Add(grace)}
		l.e.Step(l.now, NotePodObstacles{Terminating: map[work.TaskID]work.Termination{borrower.ID: end}})
		return end.Until
	}
	terminate(10 * time.Minute)
	if x, _ := l.e.Explain(owner.ID); strings.Contains(x.Reason.Msg, "grace period") {
		t.Errorf("a grace period within the limit is blamed: %s", x.Reason.Msg)
	}
	until := terminate(time.Hour)
	for minute := range 60 {
		l.e.Step(l.now.Add(time.Duration(minute)*time.Minute), Tick{})
		x, _ := l.e.Explain(owner.ID)
		isNamed := strings.Contains(x.Reason.Msg, "grace period of 1h") && strings.Contains(x.Reason.Msg, until.Text())
		if !isNamed || x.Start.Likely != until || l.e.ExpectedStart(owner.Reservation()) != until {
			t.Fatalf("after %d minutes, the start is %s, and the reason is %q; want %s", minute, x.Start.Likely.Text(), x.Reason.Msg, until.Text())
		}
		if x, _ := l.e.Explain(behind.ID); x.Start.Likely != 0 && x.Start.Likely < until {
			t.Fatalf("after %d minutes, the next task is to start at %s", minute, x.Start.Likely.Text())
		}
	}
}

func TestRelaxedBudgetStartsAPass(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{}, work.Tenant{Name: "b", GuaranteeGPUs: 1})
	borrower := l.job(1, work.Spec{})
	l.pass(l.now.Add(11 * time.Minute))
	l.step(Protect{map[work.TaskID]bool{borrower.ID: true}})
	owner := l.job(1, work.Spec{Tenant: "b"})
	if !borrower.IsRunning() || owner.Reservation() != nil && owner.Reservation().Preempts() {
		t.Fatal("a protected task is preempted")
	}
	if l.step(Protect{}); !owner.IsRunning() && (owner.Reservation() == nil || !owner.Reservation().Preempts()) {
		t.Error("the owner does not preempt in the step that ends the protection")
	}
}
