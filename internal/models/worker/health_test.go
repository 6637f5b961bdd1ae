package worker

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

func TestOutputCountsAsHealth(t *testing.T) {
	for epoch, want := range []int{maxMissedChecks - 1, 0} {
		r := &replica{Status: protocol.Status{ReplicaName: "m"}, processState: processState{missedChecks: maxMissedChecks - 1}}
		w := &worker{replicas: map[string]*replica{"m": r}}
		w.want.Engines = []protocol.Engine{{ReplicaName: "m", State: phase.Asleep, OutputEpoch: int64(epoch)}}
		w.step()
		if r.missedChecks != want {
			t.Errorf("in epoch %d it has missed %d checks, want %d", epoch, r.missedChecks, want)
		}
	}
}
