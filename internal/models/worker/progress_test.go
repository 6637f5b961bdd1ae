package worker

import (
	"io"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

func TestStartStallsOnlyWithoutProgress(t *testing.T) {
	for name, c := range map[string]struct {
		every5s func(u *usage, log io.Writer)
		stalls  bool
	}{
		"silent": {func(*usage, io.Writer) {}, true},
		"answers probes": {func(u *usage, log io.Writer) {
			u.cpu += 10 * time.Millisecond
			_, _ = io.WriteString(log, `"GET /health HTTP/1.1" 503`+"\n")
		}, true},
		"compiles":      {func(u *usage, _ io.Writer) { u.cpu += time.Second }, false},
		"downloads":     {func(_ *usage, log io.Writer) { _, _ = io.WriteString(log, "model.safetensors: 7%\n") }, false},
		"reads a disk":  {func(u *usage, _ io.Writer) { u.waitsForDisk = true }, false},
		"fills the GPU": {func(u *usage, _ io.Writer) { u.gpuMiB += 100 }, false},
	} {
		now := time.Now()
		r := &replica{Status: protocol.Status{ChangingTo: phase.Awake}, processState: processState{process: &process{output: &output{log: io.Discard}}}, attempt: attempt{resumedAt: now}}
		var u usage
		for range 20 {
			now = now.Add(5 * time.Second)
			c.every5s(&u, r.process.output)
			r.watchStart(u, now)
		}
		if r.attempt.stalled != c.stalls {
			t.Errorf("%s: stalled is %t", name, r.attempt.stalled)
		}
	}
}
