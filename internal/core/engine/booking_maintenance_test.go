package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// maintenance books all GPUs for Lim, whose quota limit is two.
func (l membersLab) maintenance(in time.Duration) BookAll {
	return BookAll{Tenant: "lim", Pool: "p", From: l.now.Add(in), Duration: 4 * time.Hour, Operator: true}
}

func TestMaintenanceWindow(t *testing.T) {
	l, steady := newTwoKindsLab(t), onKinds("bob", 1)
	l.step(SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 2}})
	steady.NoPreempt = true
	staying, tooLong := l.run(steady, 100*time.Hour), l.start("ann", 1, 0)
	l.step(l.maintenance(3 * time.Hour))
	b := l.bookingOf("lim")
	if got := l.e.DescribeTasksInTheWay(&b); !strings.Contains(got, "task 2 will be preempted") || !strings.Contains(got, "task 1 cannot be preempted") {
		t.Errorf("the operator is told %q", got)
	}

	short, long := l.run(work.Spec{Tenant: "eve", MaxRuntime: time.Hour}, time.Minute), l.start("eve", 1, 5*time.Hour)
	l.after(time.Hour, "succeeded queued", short, long)
	l.refuses(l.booking("eve", 1, 3*time.Hour), "has all GPUs of pool p")
	l.after(2*time.Hour+5*time.Minute, "running queued queued", staying, tooLong, long)
	l.after(3*time.Hour, "queued queued running", tooLong, long, l.start("lim", 1, 0))
	l.after(time.Hour, "running running", tooLong, long)
}

func TestMaintenanceOutlastsDrainsAndNewCards(t *testing.T) {
	l := newMembersLab(t, 1)
	l.changePool(func(p *work.Pool) { p.TTL = time.Hour })
	l.step(l.maintenance(0))
	job := l.start("ann", 1, 0)
	for g := range 4 {
		l.step(SetGPUVerdict{GPU: g, Action: gpu.VerdictDrain, By: "an admin"})
	}
	host := gpu.HostInfo{Name: "h0", CPUMilli: 64000, MemMiB: 512 << 10}
	for _, id := range []string{"0.0", "0.1", "0.2", "replaced"} {
		host.GPUs = append(host.GPUs, gpu.GPUInfo{ID: id, Model: "H100-80GB"})
	}
	l.step(Inventory{Site: "test", Hosts: []gpu.HostInfo{host}})
	l.after(3*time.Hour, "queued", job)
	l.step(Unbook{ID: l.bookingOf("lim").ID})
	l.after(0, "running", job)
}

// A window weeks ahead must not use up what non-preemptible work may hold beside a guarantee.
func TestMaintenanceIsNoNonPreemptibleWork(t *testing.T) {
	l, steady := newMembersLab(t, 1), onKinds("bob", 2)
	l.step(l.maintenance(48 * time.Hour))
	l.step(SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 2}})
	steady.NoPreempt, steady.MaxRuntime = true, time.Hour
	l.after(0, "running running", l.run(steady, time.Hour), l.start("ann", 2, time.Hour))
	l.step(l.booking("eve", 2, 24*time.Hour))
}
