package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// newTwoKindsLab has one server, whose GPUs 0-1 are T4s and 2-3 H100s.
func newTwoKindsLab(t *testing.T) membersLab {
	l := newMembersLab(t, 0)
	host := gpu.HostInfo{Name: "h", CPUMilli: 64000, MemMiB: 512 << 10}
	for i, model := range []string{"T4", "T4", "H100-80GB", "H100-80GB"} {
		host.GPUs = append(host.GPUs, gpu.GPUInfo{ID: fmt.Sprint(i), Model: model})
	}
	l.step(Inventory{Site: "test", Hosts: []gpu.HostInfo{host}})
	return l
}

func TestBookingKeepsTheKindThatItNames(t *testing.T) {
	l := newTwoKindsLab(t)
	ev := l.booking("bob", 2, 48*time.Hour)
	ev.Kind = "A100"
	l.refuses(ev, "its kinds are T4, H100-80GB")
	ev.Kind = "h100"
	l.step(ev)
	l.refuses(ev, "cannot book 2 GPUs of the kind H100-80GB: only 0 are available")
	l.step(SetGPUVerdict{GPU: 2, Action: gpu.VerdictCordon, By: "an admin"})
	if b := l.bookingOf("bob"); !slices.Equal(b.GPUs, []int{2, 3}) || b.Kind != "H100-80GB" || b.Problem() == "" {
		t.Errorf("beside two free T4s, the booking is %+v", b)
	}
}

func TestOwnerIsToldThatAPlainBookingHasAnotherKind(t *testing.T) {
	l := newTwoKindsLab(t)
	l.step(l.booking("bob", 2, 48*time.Hour))
	if b := l.bookingOf("bob"); b.Kind != "T4" || b.ProblemForOwner() != "" {
		t.Fatalf("the booking is %+v", b)
	}
	l.step(SetGPUVerdict{GPU: 0, Action: gpu.VerdictCordon, By: "an admin"})
	if b := l.bookingOf("bob"); b.Kind != "H100-80GB" || !strings.Contains(b.ProblemForOwner(), "it has moved from T4 to H100-80GB") {
		t.Errorf("its owner reads %q of %+v", b.ProblemForOwner(), b)
	}
}

func TestPlainJobIsToldThatItWaitsForAnotherKind(t *testing.T) {
	l := newTwoKindsLab(t)
	l.step(SetTenant{work.Tenant{Name: "bob", LimitModels: map[string]float64{"H100": 0}}})
	l.start("bob", 2, 0)
	if why := l.explanation(l.start("bob", 1, 0)).Reason.Msg; !strings.Contains(why, "limit of 0; this task needs 1 more, so it waits for another kind") {
		t.Errorf("its reason is %q", why)
	}
}
