package engine

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// startSevenths submits n tasks of 1/7, and returns a count of those that run.
func (l membersLab) startSevenths(s work.Spec, n int) (running func() int) {
	l.changePool(func(p *work.Pool) { p.Mode = work.Dynamic })
	s.Request, _ = work.ParseGPUs("1/7")
	var tasks []*Task
	for range n {
		tasks = append(tasks, l.e.Task(l.submit(s, 10*time.Hour)))
	}
	return func() (count int) {
		l.pass(l.now.Add(20 * time.Minute))
		for _, t := range tasks {
			if t.IsRunning() && t.PreemptionCount == 0 {
				count++
			}
		}
		return count
	}
}

func TestLimitHoldsItsSevenths(t *testing.T) {
	for sevenths := 1; sevenths <= 15; sevenths++ {
		limit := float64(sevenths) / 7
		for _, tenant := range []work.Tenant{{Name: "lim", LimitGPUs: limit}, {Name: "lim", LimitModels: map[string]float64{"H100": limit}}} {
			l := newMembersLab(t, 1)
			l.step(SetTenant{tenant})
			if got := l.startSevenths(work.Spec{Tenant: "lim"}, sevenths+1)(); got != sevenths {
				t.Errorf("%+v runs %d sevenths, want %d", tenant, got, sevenths)
			}
		}
	}
}

// Bob is guaranteed all other GPUs, and wants more.
func TestGuaranteeHoldsItsSevenths(t *testing.T) {
	for _, noPreempt := range []bool{false, true} {
		l, ann := newMembersLab(t, 1), work.Spec{Tenant: "ann"}
		ann.NoPreempt = noPreempt
		l.step(SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 1}})
		l.step(SetTenant{work.Tenant{Name: "bob", GuaranteeGPUs: 3}})
		for range 5 {
			l.start("bob", 1, 0)
		}
		if got := l.startSevenths(ann, 8)(); got != 7 {
			t.Errorf("with NoPreempt %v, %d sevenths run, want 7", noPreempt, got)
		}
		if got := l.e.quota.Headroom("ann"); got != 0 {
			t.Errorf("with NoPreempt %v, Ann's headroom is %d", noPreempt, got)
		}
	}
}

func TestBookingHoldsItsSevenths(t *testing.T) {
	l := newMembersLab(t, 1)
	l.step(SetTenant{work.Tenant{Name: "lim", LimitGPUs: 1}})
	l.step(l.booking("lim", 1, 0))
	l.start("bob", 3, 0)
	if got := l.startSevenths(work.Spec{Tenant: "lim"}, 8)(); got != 7 || len(l.e.Bookings()) != 1 {
		t.Errorf("%d sevenths run, want 7; the bookings are %+v", got, l.e.Bookings())
	}
}

// Seven sevenths count as 1001, and still leave room for two whole GPUs in a guarantee of three.
func TestNextGPUIsRankedLikeATaskBesideSevenths(t *testing.T) {
	l := newMembersLab(t, 1)
	l.changePool(func(p *work.Pool) { p.MinRuntime = 5 * time.Hour })
	l.step(SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 3}})
	l.startSevenths(work.Spec{Tenant: "ann"}, 7)()
	l.start("bob", 3, 0)
	l.start("ann", 1, 0)
	l.start("eve", 1, 0)
	next := l.e.NextGPU("p", "ann")
	if told := l.explanation(l.start("ann", 1, 0)); next.Ahead != 1 || told.Ahead != 1 {
		t.Errorf("Ann expects %d tasks ahead, and is told of %d; want only her own", next.Ahead, told.Ahead)
	}
}
