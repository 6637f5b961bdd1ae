package lease

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/state/statetest"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestOverruledPrecautionLastsUntilTheNextFault(t *testing.T) {
	st, s := statetest.New(work.Pool{}, "H100-80GB", "H100-80GB")
	st.Record = func(f state.Fact) { s.Inventory.Apply(st.Now, f) }
	quarantine := NewQuarantine(st, s)
	hw := NewHardware(st, s, quarantine, NewLifecycle(st, s, quarantine))
	type event func() error
	report := func(v Verdict) event {
		v.GPUID = "1"
		return func() error {
			return hw.Sync(Inventory{Site: "test", Hosts: []gpu.HostInfo{st.HostAt(0).Info}, Verdicts: []Verdict{v}})
		}
	}
	operator := func(action gpu.Verdict) event {
		return func() error { return hw.SetOperatorVerdict(SetGPUVerdict{GPU: 1, Action: action, By: "admin"}) }
	}
	precaution := func(faults string) event {
		return report(Verdict{Action: gpu.VerdictCordon, Reason: "XID 79", HostFaults: faults, Precaution: true})
	}
	foreign := report(Verdict{Action: gpu.VerdictCordon, Reason: "ann runs ffmpeg", HostFaults: "a", ForeignMiB: 256})
	uncordon := operator("")
	for _, step := range []struct {
		name       string
		event      event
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
		{"a drain", operator(gpu.VerdictDrain), gpu.HealthDrained, 0},
		{"uncordon lifts both", uncordon, gpu.HealthOK, 0},
		{"one fault ends", precaution("b"), gpu.HealthOK, 0},
		{"a reboot", report(Verdict{}), gpu.HealthOK, 0},
		{"the fault returns", precaution("b"), gpu.HealthCordoned, 0},
	} {
		if err := step.event(); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		hw.ReconcileHealth()
		if got := s.Inventory.Report(1).Health; got != step.want || s.Inventory.ForeignMiB(1) != step.foreignMiB {
			t.Fatalf("%s: got %s with %d MiB of others, want %s with %d", step.name, got, s.Inventory.ForeignMiB(1), step.want, step.foreignMiB)
		}
	}
}
