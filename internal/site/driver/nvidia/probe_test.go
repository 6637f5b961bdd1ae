package nvidia

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// TestProbe probes one healthy GPU, and one in MIG mode that needs a reset.
func TestProbe(t *testing.T) {
	s := newSim("H100-80GB", 2)
	s.gpus[1].MIG, s.gpus[1].MIGPending, s.gpus[1].GPUState.GIs, s.gpus[1].RecoveryAction = true, true, []protocol.GPUInstance{{ID: 1}, {ID: 2}}, 4
	p, err := probe(t.Context(), options(t, "one"), s)
	if err != nil {
		t.Fatal(err)
	}
	g := s.gpus
	want := []ProbedGPU{
		{Index: 0, Minor: 0, Name: g[0].Name, UUID: g[0].UUID, HasMIG: true, RecoveryAction: "none"},
		{Index: 1, Minor: 1, Name: g[1].Name, UUID: g[1].UUID, HasMIG: true, MIG: true, MIGPending: true, Instances: 2, RecoveryAction: "drain_and_reset"},
	}
	if d := cmp.Diff(want, p.GPUs, cmpopts.IgnoreFields(ProbedGPU{}, "Model", "Capabilities")); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
	if len(s.calls) > 0 {
		t.Errorf("the probe changed something: %v", s.calls)
	}
	s.inject = func(r protocol.Request) (bool, error) {
		if r.Op == protocol.OpState && r.GPU == g[1].UUID {
			return true, errors.New("no answer")
		}
		return false, nil
	}
	p, err = probe(t.Context(), options(t, "one"), s)
	if err != nil || p.GPUs[0].Problem != "" || p.GPUs[1].Problem != "no answer" {
		t.Errorf("with a GPU that does not respond: got %+v, %v", p.GPUs, err)
	}
}

// busyUntil is a machine whose GPUs report full utilization up to a time.
type busyUntil struct {
	nvmlClient
	end time.Time
}

func (b busyUntil) call(ctx context.Context, r protocol.Request) (protocol.Response, error) {
	resp, err := b.nvmlClient.call(ctx, r)
	if r.Op == protocol.OpUtilization && time.Now().Before(b.end) {
		resp.Utilization = []protocol.Utilization{{GI: protocol.WholeGPU, Compute: 1}}
	}
	return resp, err
}

func TestInitialisationIsNoHeavyUse(t *testing.T) {
	for name, c := range map[string]struct {
		usedMiB int64
		busyFor time.Duration
		want    bool
	}{
		"no context":                {1, time.Hour, false},
		"a peak at the start":       {400, 2 * time.Second, false},
		"work in another container": {400, time.Hour, true},
		"an idle model":             {8000, 0, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSim("H100-80GB", 1)
			s.gpus[0].UsedMiB = c.usedMiB
			p, err := probe(t.Context(), options(t, "one"), busyUntil{s, time.Now().Add(c.busyFor)})
			if err != nil || p.GPUs[0].HeavilyUsed != c.want {
				t.Errorf("%s: got %+v, %v; want HeavilyUsed %t", name, p.GPUs, err, c.want)
			}
		})
	}
}
