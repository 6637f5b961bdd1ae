package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

const keptForWideTask = "is kept for a wider task of that team"

func teamOfThree(limit, guarantee float64) work.Tenant {
	return work.Tenant{Name: "team/v", LimitGPUs: limit, GuaranteeGPUs: guarantee, Members: []string{"ann", "bob", "cy"}}
}

func TestTeamAndMemberLimitsHold(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(4, 0), work.Tenant{Name: "ann", LimitGPUs: 2}, work.Tenant{Name: "bob", LimitGPUs: 2})
	l.runsNow(l.job("ann", 2, time.Hour))
	l.waits(l.job("ann", 1, time.Hour), "tenant ann uses 2 GPUs of its quota limit of 2")
	l.runsNow(l.job("bob", 2, time.Hour))
	l.waits(l.job("cy", 1, time.Hour), "team v uses 4 GPUs of its quota limit of 4; this task needs 1 more")
	l.refuses(Submit{work.Spec{Tenant: "cy", Pool: l.pool(), Request: work.Request{GPUs: 5}, Command: []string{"x"}}}, "team v has a quota limit of 4 GPUs")
	l.sweep(12*time.Hour, 2, "ann", "bob", "cy")
	if l.most["team/v"] != 4000 || l.most["ann"] > 2000 || l.most["bob"] > 2000 {
		t.Errorf("a limit did not hold: %v", l.most)
	}
}

// Trust stays with the tenant, so each share closes a GPU of its own.
func TestTeamMatesShareNoGPU(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(2, 0))
	l.step(SetMode{Pool: l.pool(), Mode: work.Dynamic, By: "admin"})
	share := func(tenant string) *Task {
		return l.e.Task(l.submit(work.Spec{Tenant: tenant, Request: work.Request{Milli: 250, Isolation: work.IsolationShared}}, time.Hour))
	}
	l.runsNow(share("ann"), share("bob"), share("ann"))
	l.waits(share("cy"), "team v would keep")
}

func TestTeamReclaimsItsGuaranteeButNotFromMates(t *testing.T) {
	others := numbered("n", 4)
	l := newTeamLab(t, 8, teamOfThree(0, 4), work.Tenant{Name: "team/n", GuaranteeGPUs: 4, Members: others})
	for i := range 8 { // Each member holds less than its team's guarantee.
		l.job(others[i%4], 1, 100*time.Hour)
	}
	l.pass(l.now.Add(time.Hour))
	for range 3 {
		l.job("ann", 1, 100*time.Hour)
		l.job("bob", 1, 100*time.Hour)
	}
	late := l.e.Task(l.submit(work.Spec{Tenant: "cy", Priority: work.High, Preempts: work.PreemptLower, Request: work.Request{GPUs: 1}}, time.Hour))
	l.pass(l.now.Add(5 * time.Hour))
	if ann, bob := l.e.Usage("ann").Milli, l.e.Usage("bob").Milli; ann != 2000 || bob != 2000 || l.preemptions() != 4 {
		t.Errorf("ann holds %d and bob %d, after %d preemptions", ann, bob, l.preemptions())
	}
	l.waits(late, "team mates hold the guaranteed quota of team v (4 GPUs)")

	l.step(SetGPUVerdict{GPU: 0, Action: "cordon", By: "admin"})
	l.step(SetGPUVerdict{GPU: 1, Action: "cordon", By: "admin"})
	if gpus, isReduced := l.e.GuaranteeInForce("team/v"); gpus != 3 || !isReduced {
		t.Errorf("six GPUs leave a guarantee of %g", gpus)
	}
}

func TestTeamsNonPreemptibleWorkLeavesOtherGuarantees(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(0, 4), work.Tenant{Name: "out", GuaranteeGPUs: 4})
	fixed := func(tenant string) *Task {
		return l.e.Task(l.submit(work.Spec{Tenant: tenant, NoPreempt: true, Request: work.Request{GPUs: 2}}, time.Hour))
	}
	l.runsNow(fixed("ann"), fixed("bob"))
	l.waits(fixed("cy"), "only its team's guaranteed quota (4 GPUs)")
}

func TestOnlyWhatExceedsTheTeamsGuaranteeIsBorrowed(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(0, 4), work.Tenant{Name: "out", GuaranteeGPUs: 4})
	if first, second, third := l.job("ann", 2, time.Hour), l.job("bob", 2, time.Hour), l.job("cy", 1, time.Hour); first.Loan != "" || second.Loan != "" || third.Loan == "" {
		t.Errorf("loans: %q, %q, %q", first.Loan, second.Loan, third.Loan)
	}
}

func TestMatesPriorityTakesNoReservation(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(0, 0), work.Tenant{Name: "out"})
	l.job("out", 6, 5*time.Hour)
	wide := l.job("ann", 8, time.Hour)
	l.pass(l.now.Add(time.Minute))
	urgent := func(tenant string) *Task {
		return l.e.Task(l.submit(work.Spec{Tenant: tenant, Priority: work.High, Request: work.Request{GPUs: 1}}, 100*time.Hour))
	}
	if mates := urgent("bob"); !mates.IsQueued() || wide.Reservation() == nil {
		t.Errorf("the team mate's task is %s", mates.State)
	}
	l.runsNow(urgent("ann"))
}

func TestReserveAfterComparesPartiesOrMates(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(0, 0), work.Tenant{Name: "out"})
	l.job("ann", 4, time.Hour)
	l.job("out", 2, time.Hour)
	l.pass(l.now.Add(2 * time.Hour))
	for _, c := range []struct {
		tenant, other string
		want          bool
	}{{"bob", "out", true}, {"out", "bob", false}, {"ann", "bob", true}, {"bob", "ann", false}, {"bob", "cy", false}} {
		if got := l.e.pools.All[0].Shares.HasUsedMore(l.now, c.tenant, c.other); got != c.want {
			t.Errorf("%s has used more than %s: %v", c.tenant, c.other, got)
		}
	}
}

func TestTeamsLimitIsKeptForAWideTask(t *testing.T) {
	byKind := teamOfThree(0, 0)
	byKind.LimitModels = map[string]float64{"H100": 4}
	for _, team := range []work.Tenant{teamOfThree(4, 0), byKind} {
		l := newTeamLab(t, 8, team, work.Tenant{Name: "out"})
		l.job("bob", 1, time.Hour)
		l.pass(l.now.Add(time.Minute))
		wide, narrow := l.job("ann", 4, time.Hour), l.job("bob", 1, time.Hour)
		l.waits(narrow, keptForWideTask)
		l.runsNow(l.job("out", 4, 9*time.Hour))
		l.step(Hold{Task: wide.ID, On: true, By: "ann"})
		l.runsNow(narrow)
	}
}

func TestTeamKeepsNoLimitForATaskThatCannotStart(t *testing.T) {
	notebook := func(l *teamLab, tenant string, gpus int) {
		l.submit(work.Spec{Tenant: tenant, Class: work.Interactive, Request: work.Request{GPUs: gpus}}, 1000*time.Hour)
	}
	for name, obstruct := range map[string]func(*teamLab){
		"a team mate's notebook":    func(l *teamLab) { notebook(l, "cy", 1) },
		"another party's notebooks": func(l *teamLab) { notebook(l, "out", 5) },
		"its own limit": func(l *teamLab) {
			l.step(SetTenant{work.Tenant{Name: "ann", MaxRunning: 1}})
			l.job("ann", 1, time.Hour)
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newTeamLab(t, 8, teamOfThree(4, 0), work.Tenant{Name: "out"})
			obstruct(l)
			l.job("bob", 1, time.Hour)
			l.job("ann", 4, time.Hour)
			l.pass(l.now.Add(time.Minute))
			l.runsNow(l.job("bob", 1, time.Hour))
		})
	}
}

func TestTeamsLimitIsNoLongerKeptOnceAJobIsEndless(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(4, 0))
	l.job("bob", 1, 1000*time.Hour)
	l.job("ann", 4, time.Hour)
	narrow := l.job("bob", 1, 1000*time.Hour)
	l.waits(narrow, keptForWideTask)
	l.pass(l.now.Add(10 * 24 * time.Hour))
	l.runsNow(narrow)
}

func TestBookingsOfATeam(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(4, 0))
	book := func(tenant string, gpus int, in time.Duration) Book {
		return Book{Tenant: tenant, Pool: l.pool(), GPUs: gpus, From: l.now.Add(in), Duration: 2 * time.Hour, By: tenant}
	}
	l.step(book("ann", 2, time.Hour))
	l.refuses(book("cy", 3, 2*time.Hour), "team v has a quota limit of 4 GPUs, and would have 5 booked")
	l.step(book("cy", 4, 30*time.Hour))

	sweep := l.job("bob", 4, 20*time.Hour)
	l.pass(l.now.Add(61 * time.Minute))
	l.waits(l.job("cy", 1, time.Hour), "team v uses 4 GPUs") // A booking is personal.
	l.runsNow(sweep, l.job("ann", 1, time.Hour), l.job("ann", 1, time.Hour))
	l.waits(l.job("ann", 1, time.Hour), "team v uses 6 GPUs")
}

func TestOwnTasksAndABookingDoNotDoubleTheTeamsLimit(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(4, 0))
	l.job("ann", 4, 20*time.Hour)
	l.step(Book{Tenant: "ann", Pool: l.pool(), GPUs: 4, From: l.now.Add(time.Hour), Duration: 2 * time.Hour, By: "ann"})
	l.pass(l.now.Add(61 * time.Minute))
	l.waits(l.job("ann", 1, time.Hour), "team v uses 4 GPUs")
}

// Each member books in turn, starts a long task there, and releases the booking for the next.
func TestBookingsInTurnAtMostDoubleTheTeamsLimit(t *testing.T) {
	for _, cyBooksFirst := range []bool{false, true} {
		l := newTeamLab(t, 8, teamOfThree(2, 0))
		book := func(tenant string, in time.Duration) Book {
			return Book{Tenant: tenant, Pool: l.pool(), GPUs: 2, From: l.now.Add(in), Duration: time.Hour, By: tenant}
		}
		ann := l.job("ann", 2, 20*time.Hour)
		if cyBooksFirst {
			l.step(book("cy", 2*time.Hour))
		}
		l.step(book("bob", 0))
		bob := l.job("bob", 2, 20*time.Hour)
		for _, b := range slices.Clone(l.e.bookings.All()) {
			if b.Tenant == "bob" {
				l.step(Unbook{ID: b.ID})
			}
		}
		if cyBooksFirst {
			l.pass(l.now.Add(121 * time.Minute))
		} else {
			l.refuses(book("cy", 0), "the quota limit of team v leaves room for 0 of these 2 GPUs")
		}
		runs, waits := bob, l.job("cy", 2, time.Hour)
		if cyBooksFirst { // Bob has started on the GPUs of her booking, and made way.
			runs, waits = waits, runs
		}
		l.runsNow(ann, runs)
		l.waits(waits, "team v uses 4 GPUs")
	}
}

func TestEstimatesCountTeamMates(t *testing.T) {
	for _, limit := range []float64{0, 7} {
		l := newTeamLab(t, 8, teamOfThree(limit, 0), work.Tenant{Name: "out"}, work.Tenant{Name: "full"})
		limited := func(tenant string, gpus int) *Task {
			spec := work.Spec{Tenant: tenant, Priority: work.Normal, MaxRuntime: time.Hour, Request: work.Request{GPUs: gpus}}
			defer l.pass(l.now.Add(time.Second))
			return l.e.Task(l.submit(spec, time.Hour))
		}
		limited("full", 8)
		first := limited("ann", 1)
		for _, mate := range []string{"bob", "cy", "ann", "bob", "cy"} {
			limited(mate, 1)
		}
		if x, _ := l.e.Explain(limited("out", 1).ID); x.Ahead > 1 {
			t.Errorf("another party's only task has %d of one team ahead", x.Ahead)
		}
		if promised := l.e.estimator.EstimateStarts(l.pool())[first.ID].AtLatest != 0; promised != (limit == 0) {
			t.Errorf("under a team's limit of %g, a latest start is promised: %v", limit, promised)
		}
	}
}

func TestMemberMovesWithItsJobsAndPastUsage(t *testing.T) {
	l := newTeamLab(t, 8, work.Tenant{Name: "team/a", LimitGPUs: 4, Members: []string{"al"}},
		work.Tenant{Name: "team/b", LimitGPUs: 4, Members: []string{"bob"}}, work.Tenant{Name: "ann"})
	l.step(joins("ann", "a", 0))
	moved := l.job("ann", 4, 9*time.Hour)
	l.job("bob", 2, 9*time.Hour)
	freed := l.job("al", 1, time.Hour)
	l.pass(l.now.Add(time.Hour))
	shares := l.e.pools.All[0].Shares
	before := shares.HasUsedMore(l.now, "al", "bob")
	l.step(joins("ann", "b", 0))
	if !before || !shares.HasUsedMore(l.now, "bob", "al") {
		t.Error("her past usage has not moved")
	}
	l.runsNow(moved, freed)
	l.waits(l.job("bob", 1, time.Hour), "team b uses 6 GPUs")
}
