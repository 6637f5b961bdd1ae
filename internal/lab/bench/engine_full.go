package bench

import (
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// saturatedCluster is a cluster without a free GPU.
type saturatedCluster struct {
	cluster    *placement.Cluster
	candidates map[work.Owner]recall.Candidate // each task as a preemption candidate
}

// newSaturatedCluster fills hosts with tasks of 1, 2, 4 and 8 GPUs, of normal and low priority, with random
// preemption costs.
func newSaturatedCluster(gpus int) *saturatedCluster {
	f := &saturatedCluster{emptyCluster(gpus), map[work.Owner]recall.Candidate{}}
	rng := stats.NewRand(2, 2)
	id := work.TaskID(0)
	for h := range gpus / 8 {
		size := 1 << (h % 4)
		for range 8 / size {
			// A task takes 8 cores and 64 GiB of host memory per GPU.
			r := work.Request{GPUs: size, CPUMilli: int64(8000 * size), MemMiB: int64(size) << 16}
			parts := f.cluster.Find(placement.Query{Pool: enginePool, Tenant: "t", Request: r})
			if parts == nil {
				continue
			}
			id++
			o := work.Owner{Task: id, Epoch: 1}
			f.candidates[o] = recall.Candidate{Tenant: fmt.Sprint("t", id%8), Cost: rng.Int64N(1e6) * int64(size), Parts: parts}
			f.cluster.Take(placement.Holder{Owner: o, Tenant: "t", Priority: work.Normal + work.Priority(id%2)}, parts[0])
		}
	}
	return f
}

const engineRepeats = 21

// medianMS times engineRepeats calls of f.
func medianMS(f func()) float64 {
	times := make([]float64, engineRepeats)
	for i := range times {
		began := time.Now()
		f()
		times[i] = 1000 * time.Since(began).Seconds()
	}
	return stats.Median(times)
}

// measure times the search for preemption victims for one 8-GPU task, and the rejection of an 80-GPU gang. It reports
// -1 if no victims are found or the gang is not rejected, either of which would be a bug.
func (c *saturatedCluster) measure(out *EngineSize) {
	task := placement.Query{Pool: enginePool, Tenant: "u", Request: work.Request{GPUs: 8, CPUMilli: 64_000, MemMiB: 1 << 19}}
	candidateOf := func(o work.Owner) (recall.Candidate, bool) { k, ok := c.candidates[o]; return k, ok }
	out.ReclaimMS = medianMS(func() {
		out.ReclaimTasks = -1
		if victims, ok := recall.Find(c.cluster, recall.SearchParams{Query: task, MaxVictimPriority: work.Normal, CandidateFor: candidateOf}); ok {
			out.ReclaimTasks = len(victims.Victims)
		}
	})
	gang := task
	gang.Request.Members = 10
	refused := true // whether every repetition finds no placement and gives a reason
	out.InfeasibleGangMS = medianMS(func() {
		refused = refused && c.cluster.Find(gang) == nil && c.cluster.WhyNoFit(gang.Pool, gang.Tenant, gang.Request).Msg != ""
	})
	if !refused {
		out.InfeasibleGangMS = -1
	}
}

// stepper drives an engine whose commands all succeed immediately.
type stepper struct {
	e       *engine.Engine
	now     work.Time
	steps   int
	running []work.Owner
	pending []engine.Event
	err     error // the first error that the engine returned
}

// step feeds the engine an event, and then reports each resulting command as done until none remain.
func (s *stepper) step(first engine.Event) {
	s.pending = append(s.pending[:0], first)
	for i := 0; i < len(s.pending) && s.err == nil; i++ {
		out := s.e.Step(s.now, s.pending[i])
		s.steps++
		s.err = out.Err
		for _, c := range out.Commands {
			if c.Action == work.Start {
				s.running = append(s.running, c.Owner)
			}
			if answer := engine.SuccessEvent(c, c.GPUIDs); answer != nil {
				s.pending = append(s.pending, answer)
			}
		}
	}
}

// stepRate measures complete task lifecycles on a half-full cluster. It returns engine steps and tasks per second.
func stepRate(gpus int) (steps, tasks float64, err error) {
	s := &stepper{e: engine.New(engine.Config{Models: sim.Geometries("H100-80GB"), KeepEnded: 1000}), now: 1}
	inv := engine.Inventory{Site: "fake"}
	for h := range gpus / 8 {
		inv.Hosts = append(inv.Hosts, engineHost(h))
	}
	s.step(engine.SetPools{Pools: []work.Pool{{Name: enginePool, Mode: work.Dynamic}}})
	s.step(engine.SetTenant{Tenant: work.Tenant{Name: "t"}})
	s.step(inv)
	next := 0
	submit := func() {
		next++
		s.now++
		s.step(engine.Submit{Spec: work.Spec{
			Tenant:   "t",
			Pool:     enginePool,
			Priority: work.Normal,
			Request:  engineRequest(next),
			Command:  []string{"train"},
		}})
	}
	for range gpus / 4 { // A task averages 1.7 GPUs.
		submit()
	}
	s.steps = 0
	completed := 0
	began := time.Now()
	for ; s.err == nil && time.Since(began) < time.Second/2; completed++ {
		oldest := s.running[0]
		s.running = s.running[1:]
		s.step(engine.ProcessExited{Owner: oldest})
		submit()
	}
	took := time.Since(began).Seconds()
	return float64(s.steps) / took, float64(completed) / took, s.err
}
