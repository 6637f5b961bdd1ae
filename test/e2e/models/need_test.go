package models

import (
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

func TestNeedIsShown(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.ask(s.addUnrelatedModels(1)...)
	unittest.Contains(t, "models", s.mustRun("models", "-o", "wide"), "GPUs: 1 needed (an estimate), 1 held.")
	unittest.Contains(t, "report", s.mustRun("report"), "GPU hours for their SLOs (an estimate)")
}

// TestHeadlineCountAgreesWithSimulator sends both the same requests, whose rate rises tenfold and falls again.
func TestHeadlineCountAgreesWithSimulator(t *testing.T) {
	const gpus, tokens, step = 8, 40, 50 * time.Millisecond
	s := newTimedServer(t, gpus)
	s.addModel("m", unrelatedModel(0), "--env", "STANDIN_TOKEN_TIME="+step.String(), "--parallel", "4", "--copies", "8")
	s.ask("m")

	cluster := serving.ClusterConfig{GPU: serving.KnownGPU("H100-80GB"), HostMiB: 950 << 10}
	objectives := serving.Objectives{TTFT: 10 * time.Second, ITL: 100 * time.Millisecond}
	list := s.list()
	model, _, err := serving.ModelFromSpec(s.ctx, *list.Data[0].Spec, cluster, serving.Measured{Engine: list.GPUs[0].Engines[0]})
	harness.Must(t, err)
	model.Decode = serving.MeasuredModel("m", objectives, step, 1, step).Decode
	traffic, rng := &serving.Traffic{Models: []serving.Model{model}}, rand.New(rand.NewPCG(1, 1))
	for at := time.Duration(0); at < 15*time.Minute; {
		traffic.Requests = append(traffic.Requests, workload.LLMRequest{At: at, Prompt: 10, Output: tokens})
		gap := 3 * time.Second
		if 2*time.Minute < at && at < 6*time.Minute {
			gap /= 10
		}
		at += time.Duration(rng.ExpFloat64() * float64(gap))
	}

	var clients sync.WaitGroup
	defer clients.Wait()
	s.watchdog.Stop()
	began := time.Now()
	for _, r := range traffic.Requests {
		clients.Go(func() {
			<-time.After(r.At)
			if err := s.api.stream(s.ctx, "m", "m", tokens, func() {}); err != nil {
				t.Error(err)
			}
		})
	}
	var peak, last float64
	for minute, simulated := range serving.NeedByMinute(traffic, gpus, cluster, objectives) {
		<-time.After(time.Until(began.Add(time.Duration(minute+1) * time.Minute)))
		measured := s.list().Needs[0]
		t.Logf("minute %d: %g needed and %g held; simulated %g and %g", minute+1, measured.Needed, measured.Held, simulated.Needed, simulated.Held)
		if math.Abs(measured.Needed-simulated.Needed) > 1 || math.Abs(measured.Held-simulated.Held) > 1 {
			t.Error("want them within one GPU")
		}
		peak, last = max(peak, measured.Needed), measured.Needed
	}
	if last > peak-2 {
		t.Errorf("the need fell only from %g to %g", peak, last)
	}
}
