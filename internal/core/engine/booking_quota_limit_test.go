package engine

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// newOpenBookingLab has three hosts of four GPUs. Lim, whose limit is two, books two GPUs for an hour from now, and trains
// without a time limit on two GPUs that Eve has booked for later that hour. So Lim's booking cannot move to those.
func newOpenBookingLab(t *testing.T) (l membersLab, booked []int, training *Task) {
	l = newMembersLab(t, 3)
	l.step(l.booking("eve", 2, 90*time.Minute))
	s := work.Spec{Tenant: "lim", Request: work.Request{GPUs: 2}}
	s.Requeue = new(true)
	others := []*Task{l.start("ann", 4, 0), l.start("ann", 4, 0), l.start("ann", 2, 0)} // Only the booked GPUs are left.
	training = l.run(s, 10*time.Hour)
	for _, t := range others {
		l.step(Cancel{Task: t.ID})
	}
	l.step(l.booking("lim", 2, time.Hour))
	return l, l.bookingOf("lim").GPUs, training
}

func (l membersLab) bookingOf(tenant string) work.Booking {
	for _, b := range l.e.Bookings() {
		if b.Tenant == tenant {
			return b
		}
	}
	return work.Booking{}
}

func TestOpenBookedGPUsAreTakenLast(t *testing.T) {
	l, booked, _ := newOpenBookingLab(t)
	if b := l.bookingOf("lim"); !slices.Equal(b.OpenGPUs, booked) {
		t.Fatalf("the booking is %+v, want GPUs %v open", b, booked)
	}
	isOnBooked := func(task *Task) bool {
		return state.AnyGPU(task.CurrentLease.HeldParts(), func(g int) bool { return slices.Contains(booked, g) })
	}
	for range 8 {
		if job := l.start("bob", 1, 0); !job.IsRunning() || isOnBooked(job) {
			t.Fatalf("job %d is %s, on %v, while unbooked GPUs are free", job.ID, job.State, job.CurrentLease)
		}
	}
	if job := l.start("bob", 1, 0); !job.IsRunning() || !isOnBooked(job) {
		t.Errorf("a job is %s beside GPUs that their tenant may not use", job.State)
	}
}

func TestOwnerIsToldWhatABookingMayLoseAndHasLost(t *testing.T) {
	l, _, _ := newOpenBookingLab(t)
	b := l.bookingOf("lim")
	for _, want := range []string{"may use " + work.GPUList(b.GPUs), "quota limit", "time limits"} {
		if !strings.Contains(b.ProblemForOwner(), want) || b.Problem() != "" {
			t.Errorf("the owner reads %q, want %q in it; others read %q", b.ProblemForOwner(), want, b.Problem())
		}
	}
	for range 9 {
		l.start("bob", 1, 0)
	}
	l.pass(b.From.Add(time.Second))
	if b = l.bookingOf("lim"); len(b.GPUs) != 1 || !strings.Contains(b.ProblemForOwner(), "it has lost GPU") {
		t.Errorf("the booking has %v: %s", b.GPUs, b.ProblemForOwner())
	}
}

func TestAdviceKeepsABookingsGPUs(t *testing.T) {
	for name, follow := range map[string]func(*Task) Event{
		"ending the task": func(t *Task) Event { return Cancel{Task: t.ID} },
		"a time limit":    func(t *Task) Event { return ChangeSpec{Task: t.ID, MaxRuntime: new(59 * time.Minute)} },
	} {
		l, booked, training := newOpenBookingLab(t)
		for range 10 {
			l.start("bob", 1, 0)
		}
		l.step(follow(training))
		l.pass(l.now.Add(time.Hour + 5*time.Minute))
		if b := l.bookingOf("lim"); !slices.Equal(b.GPUs, booked) || b.ProblemForOwner() != "" || !l.start("lim", 2, 0).IsRunning() {
			t.Errorf("after %s, the booking is %+v, or its task does not start", name, b)
		}
	}
}

// A job on a reserved GPU is never restarted for the first task, which could then wait for days.
func TestBookedGPUIsTakenBeforeAReservedOne(t *testing.T) {
	l, _, _ := newOpenBookingLab(t)
	p := l.e.pools.All[0].Pool
	p.ReserveAfter = 6 * time.Hour
	l.step(SetPools{[]work.Pool{p}})
	l.start("ann", 4, 48*time.Hour)
	l.start("ann", 1, 40*time.Hour)
	first := l.start("ann", 4, 0)
	job := l.start("bob", 1, 0)
	if !first.IsQueued() || !job.IsRunning() || first.Reservation().Overlaps(job.CurrentLease.HeldParts()) {
		t.Errorf("the job is %s on %v, and the first task has %+v", job.State, job.CurrentLease, first.Reservation())
	}
}
