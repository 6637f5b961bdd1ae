package serving

import (
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/control"
)

// OvernightResult is the result of Overnight.
type OvernightResult struct {
	Score
	GPUs             int // of the pool
	MaxHeld, MinHeld int // GPUs held by serving, from the first request on
	MeanHeld         float64
	TrainingHours    float64 // GPU hours in which training ran
	Preempted        int     // preemptions of training tasks
}

// Parameters of the overnight scenario.
const (
	nightGPUs        = 16
	nightLength      = 16 * time.Hour // from 18:00
	trainingDuration = 3 * time.Hour
)

// OvernightTraffic generates traffic that starts at 18:00, falls until 03:00 and rises until 10:00.
// rate is the peak rate of each model, in requests per second.
func OvernightTraffic(seed uint64, models int, rate float64) *Traffic {
	rng := stats.NewRand(seed, 0x19247)
	log := &workload.RequestLog{Models: models}
	for at := 0.0; ; {
		at += rng.ExpFloat64() / rate / float64(models)
		if at >= nightLength.Seconds() {
			break
		}
		hour := at / 3600
		day := math.Cos(math.Pi * (hour - 2) / 14) // Its square is 1 at 20:00 and 10:00, and 0 at 03:00.
		// Arrivals are drawn at the peak rate, and only a fraction is kept. The fraction follows the daily curve
		// between 2 % and 100 %, except that it ramps up from 10 % at the start.
		if rng.Float64() < min(0.02+0.98*day*day, 0.1+hour/2) {
			prompt, output := workload.Tokens(rng)
			log.Requests = append(log.Requests, workload.LLMRequest{
				At:     work.Seconds(at),
				Model:  rng.IntN(models),
				Prompt: prompt,
				Output: output,
			})
		}
	}
	return FromLog(log, seed)
}

// Overnight simulates serving and training in one pool. Serving has a guaranteed quota of all GPUs, and releases
// the ones that it does not need. Training borrows them until it is preempted.
func Overnight(t *Traffic, c ClusterConfig, o Objectives) (*OvernightResult, error) {
	p := newPool(t, nightGPUs, c, o)
	r := &OvernightResult{GPUs: nightGPUs, MinHeld: nightGPUs}
	accountedAt := epoch
	p.observe = func(c work.Command) {
		hours, held := p.now.Sub(accountedAt).Hours(), len(p.workers)
		accountedAt = p.now
		r.MeanHeld += hours * float64(held)
		r.TrainingHours += hours * float64(len(p.running)-held)
		r.MaxHeld = max(r.MaxHeld, held)
		if r.MaxHeld > 0 {
			r.MinHeld = min(r.MinHeld, held)
		}
		if c.Action == work.Stop && p.workers[c.Owner.Task] == nil {
			r.Preempted++
		}
	}
	p.jobLength = func(*work.Spec) time.Duration { return trainingDuration }
	p.apply(engine.SetTenant{Tenant: work.Tenant{Name: control.WorkerTenant, GuaranteeGPUs: nightGPUs}})
	p.apply(engine.SetTenant{Tenant: work.Tenant{Name: "research"}})
	// Queue about twice as much training as the pool can finish, so that the backlog never runs out.
	for range 2 * nightGPUs * int(nightLength/trainingDuration) {
		reply := p.apply(engine.Submit{Spec: work.Spec{
			Tenant:             "research",
			Pool:               poolName,
			Class:              work.Training,
			Command:            []string{"train"},
			Request:            work.Request{GPUs: 1},
			CheckpointInterval: time.Minute,
		}})
		if reply.Err != nil {
			return nil, reply.Err
		}
	}
	r.Score = p.run()
	p.observe(work.Command{})
	r.MeanHeld /= p.now.Sub(epoch).Hours() // Until here it was the sum of serving's GPU hours.
	return r, nil
}
