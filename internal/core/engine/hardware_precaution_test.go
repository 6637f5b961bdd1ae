package engine

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestOverruledPrecautionLastsUntilTheNextFault(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	report := func(v Verdict) Event {
		v.GPUID = "0.1"
		return Inventory{Site: "test", Hosts: []gpu.HostInfo{l.e.env.HostAt(0).Info}, Verdicts: []Verdict{v}}
	}
	precaution := func(faults string) Event {
		return report(Verdict{Action: gpu.VerdictCordon, Reason: "XID 79", HostFaults: faults, Precaution: true})
	}
	foreign := report(Verdict{Action: gpu.VerdictCordon, Reason: "ann runs ffmpeg", HostFaults: "a", ForeignMiB: 256})
	uncordon := SetGPUVerdict{GPU: 1, By: "admin"}
	for _, step := range []struct {
		name       string
		event      Event
		want       gpu.Health
		foreignMiB int64
	}{
		{"a fault and another program", foreign, gpu.HealthCordoned, 0},
		{"only the fault", precaution("a"), gpu.HealthCordoned, 0},
		{"uncordon", uncordon, gpu.HealthOK, 0},
		{"the same fault", precaution("a"), gpu.HealthOK, 0},
		{"the program returns", foreign, gpu.HealthCordoned, 256},
		{"the program ends", precaution("a"), gpu.HealthOK, 0},
		{"a second fault", precaution("a b"), gpu.HealthCordoned, 0},
		{"a drain", SetGPUVerdict{GPU: 1, Action: gpu.VerdictDrain, By: "admin"}, gpu.HealthDrained, 0},
		{"uncordon lifts both", uncordon, gpu.HealthOK, 0},
		{"one fault ends", precaution("b"), gpu.HealthOK, 0},
		{"a reboot", report(Verdict{}), gpu.HealthOK, 0},
		{"the fault returns", precaution("b"), gpu.HealthCordoned, 0},
	} {
		l.step(step.event)
		if got := l.e.HealthOf(1).Health; got != step.want || l.e.ForeignMiB(1) != step.foreignMiB {
			t.Fatalf("%s: got %s with %d MiB of others, want %s with %d", step.name, got, l.e.ForeignMiB(1), step.want, step.foreignMiB)
		}
	}
}
