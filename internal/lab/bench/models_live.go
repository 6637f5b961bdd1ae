package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/lab/serving"
)

// keyOneAtATime is the key of the baseline: llama-server in router mode, with one model loaded for each GPU.
const keyOneAtATime = "one_at_a_time"

// LiveModels measures gpupool and llama.cpp's router on this machine, at each of the given rates in requests per
// second.
func LiveModels(ctx context.Context, l serving.Live, rates []float64, progress func(done, total int)) (*ModelsResult, error) {
	began := time.Now()
	l.Objectives = modelsObjectives
	r := &ModelsResult{
		Experiment: "models-live",
		Seed:       l.Seed,
		Notes: []string{
			"engines and responses are real: both systems run the same llama-server binary and flags, one thread an engine, " +
				"and start cold. Every name is the same small model",
			fmt.Sprintf("%s is llama-server in router mode with --models-max %d; "+
				"gpupool's models declare --gpus 1, so both keep one model awake on each device",
				keyOneAtATime, l.GPUs),
			fmt.Sprintf("both get the same requests: Poisson arrivals for %s at each rate, Zipf popularity, 60 output tokens on average", l.Duration),
			"attainment is measured against a TTFT of 10 s and an inter-token latency of 100 ms. " +
				"A failed request attains nothing; if it got no token, it is not in the TTFT percentiles",
			"swaps on fake GPUs are free: gpupool stops one process and continues another, and no weights move. " +
				"On a real GPU a swap takes seconds",
		},
	}
	for i, rate := range rates {
		l.Rate = rate
		name := fmt.Sprintf("%d real models, %g requests a second", l.Models, rate)
		routerScore, err := l.Router(ctx)
		if err != nil {
			return nil, err
		}
		progress(2*i+1, 2*len(rates))
		gpupoolScore, err := l.Pooled(ctx)
		if err != nil {
			return nil, err
		}
		progress(2*i+2, 2*len(rates))
		r.Scenarios = append(r.Scenarios, ModelsScenario{
			ModelsRun: liveRun(name, l, gpupoolScore),
			Baselines: map[string]ModelsRun{keyOneAtATime: liveRun(name, l, routerScore)},
		})
	}
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

func liveRun(name string, l serving.Live, s serving.Score) ModelsRun {
	r := modelsRun(name, &serving.Traffic{Models: make([]serving.Model, l.Models)}, l.GPUs, s)
	r.TTFTP95 = s.TTFTP95
	return r
}
