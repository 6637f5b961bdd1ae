package serving

import (
	_ "embed" // philly.json
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/server/config"
)

// phillyJSON is a sample of the bursts in Microsoft's Philly trace, as the seconds and GPUs of each job. See
// testdata/traces/README.md.
//
//go:embed philly.json
var phillyJSON []byte

// PhillyBursts returns the bursts of that sample.
func PhillyBursts() (bursts [][][2]int) {
	_ = json.Unmarshal(phillyJSON, &bursts) // The file is embedded and covered by tests.
	return bursts
}

// lab is a research group's jobs and model requests. Its time begins on a Monday at 8:00.
type lab struct {
	traffic *Traffic
	costs   ClusterConfig
	jobs    []labJob
	weeks   int
	rng     *rand.Rand
}

type labJob struct {
	at, length  time.Duration
	gpus, user  int
	checkpoints bool
}

const day = 24 * time.Hour

// newLab returns a lab whose admin has tried each model before the first working day.
func newLab(seed uint64, weeks int, costs ClusterConfig, models []Model) *lab {
	l := &lab{costs: costs, weeks: weeks, rng: stats.NewRand(seed, 77)}
	l.traffic = &Traffic{Models: models, Timeout: ClientTimeout, Until: 365 * day, FollowUpsUntil: 365 * day}
	for i := range models {
		l.traffic.Requests = append(l.traffic.Requests, workload.LLMRequest{At: time.Duration(i) * 2 * time.Minute, Model: i, Prompt: 10, Output: 1})
	}
	return l
}

// workingTime draws a time on a weekday, within some hours from 9:00.
func (l *lab) workingTime(hours float64) time.Duration {
	return time.Duration(7*l.rng.IntN(l.weeks)+l.rng.IntN(5))*day + time.Hour + work.Seconds(3600*hours*l.rng.Float64())
}

// addChats adds chats of five turns by twenty users. Each turn follows 20 to 160 s after the last answer.
func (l *lab) addChats(model, perDay int) {
	for range perDay * 5 * l.weeks {
		var turn *workload.LLMRequest
		user := 1 + l.rng.IntN(20)
		for range 5 {
			turn = &workload.LLMRequest{At: work.Seconds(20 + 140*l.rng.Float64()), Model: model, User: user, Next: turn}
			turn.Prompt, turn.Output = workload.Tokens(l.rng)
			l.traffic.Models[model].truncate(turn)
		}
		turn.At = l.workingTime(10)
		l.traffic.Requests = append(l.traffic.Requests, *turn)
	}
	workload.SortByTime(l.traffic.Requests)
}

// addJobs adds bursts of six users until they would keep some GPUs busy on average. Half of the bursts checkpoint.
func (l *lab) addJobs(meanGPUs float64, maxGPUs int) {
	bursts := PhillyBursts()
	for left := meanGPUs * float64(l.weeks) * 7 * day.Seconds(); left > 0; {
		j := labJob{at: l.workingTime(12), user: l.rng.IntN(6), checkpoints: l.rng.IntN(2) == 0}
		for _, x := range bursts[l.rng.IntN(len(bursts))] {
			if j.length, j.gpus = time.Duration(x[0])*time.Second, x[1]; j.gpus <= maxGPUs {
				l.jobs = append(l.jobs, j)
				left -= float64(x[0] * x[1])
			}
		}
	}
}

// run simulates the lab with a new service's configuration until all jobs have ended, and returns their mean delay: the
// time from submission to end, less the run time. watch, if not nil, sees the core's facts.
func (l *lab) run(gpus int, watch func(*pool, engine.Fact)) (p *pool, s Score, delay time.Duration) {
	p = newPool(l.traffic, gpus, l.costs, Objectives{TTFT: 10 * time.Second, ITL: 100 * time.Millisecond})
	p.sched = &fewerTicks{scheduler: p.sched, sim: &p.simulation}
	defaults := config.Default().WorkPools()
	defaults[0].Name, defaults[0].TTL, defaults[0].MaxQueueLength = poolName, 0, 0 // No job may be dropped.
	p.apply(engine.SetPools{Pools: defaults})
	p.jobLength = func(s *work.Spec) time.Duration { return l.jobs[parseNumericName(s.Dir)].length }
	p.writer.Engine.Follow(func(f engine.Fact) {
		if end, ok := f.(engine.StateChanged); ok && end.State == work.Succeeded {
			if t := p.writer.Engine.Task(end.Task); !t.IsModelWorker() {
				p.unfinished--
				delay += (p.now.Sub(t.Submitted) - p.jobLength(t.Spec)) / time.Duration(len(l.jobs))
			}
		}
		if watch != nil {
			watch(p, f)
		}
	})
	for i, j := range l.jobs {
		spec := work.Spec{Tenant: fmt.Sprint("user", j.user), Pool: poolName, Priority: work.Normal, Command: []string{"train"}, Dir: fmt.Sprint(i)}
		spec.Request.GPUs = j.gpus
		if j.checkpoints {
			spec.CheckpointInterval = 15 * time.Minute
		}
		p.apply(engine.SetTenant{Tenant: work.Tenant{Name: spec.Tenant}})
		p.applyAfter(j.at, engine.Submit{Spec: spec})
		p.unfinished++
	}
	s = p.run()
	return p, s, delay
}

// fewerTicks delays the scheduler's timer while no request is open, the more the longer nothing has happened. Otherwise
// nights and weekends would take most of a simulation's time.
type fewerTicks struct {
	scheduler
	sim             *simulation
	eventAt, tickAt work.Time
}

// Step implements scheduler.
func (f *fewerTicks) Step(now work.Time, ev event.Event) []event.Command {
	if _, tick := ev.(event.Tick); tick && f.sim.recorded == len(f.sim.requests) {
		f.tickAt = now
	} else if ev != nil {
		f.eventAt, f.tickAt = now, now
	}
	return f.scheduler.Step(now, ev)
}

// Next implements scheduler.
func (f *fewerTicks) Next() work.Time {
	if at := f.scheduler.Next(); at != 0 {
		return max(at, f.tickAt.Add(min(f.tickAt.Sub(f.eventAt), 10*time.Minute)))
	}
	return 0
}

// jobsAlone returns the jobs' side of a split by hand.
func (l *lab) jobsAlone() *lab {
	return &lab{traffic: &Traffic{Until: l.traffic.Until}, costs: l.costs, jobs: l.jobs}
}

// LabMonth simulates four weeks of jobs at 65 % load, each for at most half of the server, beside one 8B model with 20
// chats each workday. It returns the mean delay of the jobs in one pool, and if one GPU is set aside for the model.
func LabMonth(seed uint64, gpus int) (t *Traffic, s Score, delay, splitDelay time.Duration) {
	costs := ClusterConfig{GPU: KnownGPU("H100-80GB"), HostMiB: 512 << 10}
	l := newLab(seed, 4, costs, []Model{readCatalogue().Models["8b"].SizeFor(costs.GPU, gpus)})
	l.addChats(0, 20)
	l.addJobs(0.65*float64(gpus), gpus/2)
	_, s, delay = l.run(gpus, nil)
	_, _, splitDelay = l.jobsAlone().run(gpus-1, nil)
	return l.traffic, s, delay, splitDelay
}
