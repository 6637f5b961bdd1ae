package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestHoldForDiskStopsOnlyThatTenantsQueue(t *testing.T) {
	l := newMembersLab(t, 1)
	running := l.start("ann", 3, 0)
	s := work.Spec{Tenant: "ann", Request: work.Request{GPUs: 4}, TTL: time.Minute}
	wide := l.run(s, time.Hour) // It has reserved the free GPU.
	l.step(HoldForDisk{Tenants: []string{"ann"}})
	l.step(SetTenant{work.Tenant{Name: "ann", Weight: 2}})
	small, others := l.start("ann", 1, 0), l.start("bob", 1, 0)
	if !running.IsRunning() || !others.IsRunning() || !strings.Contains(l.e.WhyBlocked(small).Msg, "logs of tenant ann") {
		t.Fatalf("ann's first task is %s, bob's is %s, and her next waits for %q", running.State, others.State, l.e.WhyBlocked(small).Msg)
	}
	l.step(Cancel{Task: running.ID})
	l.now = l.now.Add(time.Hour)
	l.step(Tick{})
	if !wide.IsQueued() || !small.IsQueued() {
		t.Fatalf("after an hour, her held tasks are %s and %s", wide.State, small.State)
	}
	l.step(Cancel{Task: wide.ID})
	l.step(HoldForDisk{})
	if small.IsQueued() {
		t.Errorf("her task still waits for %q", l.e.WhyBlocked(small).Msg)
	}
}
