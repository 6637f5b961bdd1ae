package engine

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// membersLab has hosts with four GPUs each. Only Lim has a quota limit, of two GPUs.
type membersLab struct{ claimLab }

func newMembersLab(t *testing.T, hosts int) membersLab {
	m := newHarness(1, testConfig(), nil)
	m.ledger = NewHistoryChecker(testConfig())
	rules := work.BookingRules{MaxDuration: 24 * time.Hour, MaxAdvance: 400 * time.Hour, MaxPerTenant: 3, UnusedTimeout: 15 * time.Minute}
	m.setUp(work.Pool{Booking: rules}, hosts, 4,
		work.Tenant{Name: "ann"}, work.Tenant{Name: "bob"}, work.Tenant{Name: "eve"}, work.Tenant{Name: "lim", LimitGPUs: 2})
	t.Cleanup(func() {
		if m.err == nil {
			m.err = m.ledger.CheckRecovery(m.e)
		}
		if m.err != nil {
			t.Error(m.err)
		}
	})
	return membersLab{claimLab{harness: m, t: t}}
}

// start submits a job that runs for ten hours, or until its time limit.
func (l membersLab) start(tenant string, gpus int, limit time.Duration) *Task {
	s := work.Spec{Tenant: tenant, Request: work.Request{GPUs: gpus}}
	s.MaxRuntime = limit
	return l.run(s, 10*time.Hour)
}

func (l membersLab) booking(tenant string, gpus int, in time.Duration) Book {
	return Book{Tenant: tenant, Pool: "p", GPUs: gpus, From: l.now.Add(in), Duration: time.Hour}
}

func (l membersLab) refuses(ev Event, want string) {
	l.t.Helper()
	if out := l.e.Step(l.now, ev); out.Err == nil || !strings.Contains(out.Err.Error(), want) || len(out.Facts) > 0 {
		l.t.Fatalf("got %v and %d facts, want only a refusal with %q", out.Err, len(out.Facts), want)
	}
}

func TestBookingSparesAColleaguesReservation(t *testing.T) {
	for limit, earliest := range map[time.Duration]time.Duration{0: 24*time.Hour + 5*time.Minute, time.Hour: 2*time.Hour + time.Minute} {
		l := newMembersLab(t, 1)
		l.start("ann", 1, time.Hour)
		l.start("bob", 4, limit)
		l.refuses(l.booking("eve", 3, 0), "it could begin at "+l.now.Add(earliest).Text())
		l.step(l.booking("eve", 3, earliest))
		l.step(l.booking("bob", 1, 0))
		byOperator := l.booking("eve", 2, 0)
		byOperator.Operator = true
		l.step(byOperator)
	}
}

func TestBookingStaysWithinTheLimit(t *testing.T) {
	for _, ahead := range []time.Duration{0, 12 * time.Hour, 7 * 24 * time.Hour} {
		l := newMembersLab(t, 1)
		l.start("lim", 2, 0)
		l.step(l.booking("lim", 2, ahead))
		l.after(0, "running", l.start("bob", 2, 0))
		if b := l.e.Bookings(); len(b) != 1 || len(b[0].GPUs) != 2 || len(b[0].OpenGPUs) > 0 {
			t.Errorf("%s ahead: the bookings are %+v", ahead, b)
		}
	}
}

func TestBookingFollowsLaterTasks(t *testing.T) {
	l := newMembersLab(t, 1)
	first := l.start("ann", 2, 0)
	l.step(l.booking("lim", 2, 11*time.Hour))
	l.step(Cancel{Task: first.ID})
	l.start("lim", 2, 0)
	bob := l.run(work.Spec{Tenant: "bob", Request: work.Request{GPUs: 2}}, 20*time.Hour)
	l.after(11*time.Hour, "running", bob)
	l.after(0, "running running", bob, l.start("lim", 2, 0))
}

// The booking cannot follow Lim's task to another host, because her next task could not use one GPU of each.
func TestBookingOpensWhatItCannotUse(t *testing.T) {
	for ahead, want := range map[time.Duration]int{5 * time.Hour: 1, 12 * time.Hour: 2} {
		l := newMembersLab(t, 2)
		l.start("lim", 1, 0)
		l.start("ann", 3, 0)
		l.refuses(l.booking("lim", 2, 0), "leaves room for 1 of these 2 GPUs")
		l.step(l.booking("lim", 2, ahead))
		bob := l.run(work.Spec{Tenant: "bob", Request: work.Request{GPUs: 3}}, 20*time.Hour)
		l.after(0, "running", bob)
		if warning := l.e.DescribeBorrowing(bob); !strings.Contains(warning, "booking") {
			t.Errorf("Bob is told %q", warning)
		}
		l.pass(l.now.Add(ahead + time.Minute))
		if got := len(l.e.Bookings()[0].GPUs); got != want || bob.PreemptionCount != want-1 {
			t.Errorf("%s ahead: the booking has %d GPUs, and Bob was preempted %d times", ahead, got, bob.PreemptionCount)
		}
	}
}

func TestParkingLiftsNoRefusal(t *testing.T) {
	for want, obstruct := range map[string]func(membersLab){
		"at most 2h59m":                func(l membersLab) { l.step(l.booking("bob", 4, 3*time.Hour)) },
		"for a task of another tenant": func(l membersLab) { l.start("bob", 4, 0) },
	} {
		l := newMembersLab(t, 1)
		ann := l.start("ann", 1, time.Hour)
		obstruct(l)
		extend := ChangeSpec{Task: ann.ID, MaxRuntime: new(100 * time.Hour)}
		l.refuses(extend, want)
		l.step(Park{Task: ann.ID, By: "ann"})
		l.refuses(extend, want)
		extend.Operator = true
		l.step(extend)
	}
}

func TestOnlyALongParkVoidsAReservation(t *testing.T) {
	l := newMembersLab(t, 1)
	ann, bob, later := l.start("ann", 1, 0), l.start("bob", 4, 0), l.start("ann", 3, 0)
	l.step(Park{Task: ann.ID, By: "ann"})
	consents := work.Spec{Tenant: "eve", Request: work.Request{GPUs: 4}}
	consents.Requeue = new(true)
	l.after(0, "running", l.run(consents, time.Minute))
	l.after(5*time.Minute, "parked queued queued", ann, bob, later)
	l.wake(ann)
	l.after(time.Hour, "running queued queued", ann, bob, later)
	l.step(Park{Task: ann.ID, By: "ann"})
	l.after(state.ShortPark, "parked queued running", ann, bob, later)
}

func TestInferenceSweepIsBatchWork(t *testing.T) {
	for _, succeeds := range []bool{true, false} {
		l := newMembersLab(t, 1)
		for id := range work.TaskID(30) {
			l.runs[id] = time.Duration(id) * time.Hour
		}
		l.run(work.Spec{Tenant: "ann", Class: work.Inference, Array: &work.Array{First: 1, Last: 20}}, time.Hour)
		bob := l.start("bob", 2, 0)
		if succeeds {
			l.after(2*time.Hour, "running", bob)
			continue
		}
		l.step(Cancel{Task: 1})
		if slices.ContainsFunc(l.e.Tasks()[1:5], (*Task).IsQueued) || bob.Reservation() != nil {
			t.Error("a GPU is kept behind the replicas of a server")
		}
	}
}

func TestGuaranteedJobPassesItsTeamsGang(t *testing.T) {
	for _, c := range []struct {
		guarantee float64
		priority  work.Priority
		want      string
	}{{4, work.Normal, "queued running"}, {4, work.High, "queued queued"}, {8, work.Normal, "running queued"}} {
		l := newMembersLab(t, 2)
		l.step(SetTenant{work.Tenant{Name: "bob", GuaranteeGPUs: c.guarantee}})
		l.start("ann", 3, 0)
		l.start("ann", 3, 0)
		gang := l.run(work.Spec{Tenant: "bob", Priority: c.priority, Request: work.Request{GPUs: 4, Members: 2}}, time.Hour)
		job := l.run(work.Spec{Tenant: "bob", Priority: work.Normal, Request: work.Request{GPUs: 4}}, time.Hour)
		l.after(5*time.Minute, c.want, gang, job)
	}
}

func TestOwnSweepDoesNotStarveTheGang(t *testing.T) {
	l := newMembersLab(t, 1)
	l.step(SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 2}})
	l.start("ann", 1, time.Hour)
	wide := l.start("ann", 4, 0)
	for range 20 {
		l.start("ann", 1, 90*time.Minute)
	}
	l.after(61*time.Minute, "running", wide)
}

func TestTaskWithoutGPUsIgnoresTheGPULimit(t *testing.T) {
	l := newMembersLab(t, 1)
	l.start("ann", 2, 0)
	l.step(SetTenant{work.Tenant{Name: "ann", LimitGPUs: 1}})
	cpuOnly := l.e.Task(l.submit(work.Spec{Tenant: "ann", Request: work.Request{CPUMilli: 1000}}, time.Hour))
	if job := l.start("ann", 1, 0); !cpuOnly.IsRunning() || !job.IsQueued() {
		t.Errorf("the task without a GPU is %s, and the one with a GPU %s", cpuOnly.State, job.State)
	}
}

func TestBookingLeavesRoomForANonPreemptibleFirstTask(t *testing.T) {
	l := newMembersLab(t, 2)
	l.step(SetTenant{work.Tenant{Name: "lim", GuaranteeGPUs: 2}})
	l.start("ann", 3, time.Hour)
	l.start("ann", 3, time.Hour)
	steady := work.Spec{Tenant: "bob", Request: work.Request{GPUs: 4}}
	steady.NoPreempt = true
	l.run(steady, time.Hour)
	l.refuses(l.booking("eve", 3, 5*time.Hour), "it could begin at")
	l.step(l.booking("eve", 2, 5*time.Hour))
	l.step(l.booking("lim", 2, 5*time.Hour))
}
