// Package modelplan predicts how many GPUs a team's models need, by replaying its request log in the simulator of
// package serving. A plan takes one to three dozen runs, and the cost of each is linear in the requests, up to 200,000.
package modelplan

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/slo"
	"github.com/gpupool/gpupool/internal/server/config"
)

// Options are the arguments of gpupool lab plan. Hardware that they leave out is the server's, or else eight H100s.
type Options struct {
	Log        *workload.RequestLog
	Prometheus string // where Log comes from, unless that is a file
	Config     string
	Server     *client.Client // used if there is no Config
	Progress   func(step string)

	Hosts, HostMemory, ReloadSpeed string
}

// DefaultHostMemory is what a server with 1 TiB leaves to its models.
const DefaultHostMemory = "950GiB"

// The placement strategies that a plan compares. The goal for each is 95 % good requests: those answered in full within
// the latency SLOs. An awake model has its weights on a GPU, and a sleeping one has them in host memory.
const (
	pooled    = "gpupool"   // models share GPUs and sleep when idle
	static    = "static"    // all models stay awake, packed onto shared GPUs
	dedicated = "dedicated" // each replica that the load needs has its own GPUs
)

// Plan is the capacity that each placement needs to serve a request log.
type Plan struct {
	Summary     []string        `json:"summary"`
	GPUs        map[string]*int `json:"gpus"`       // by placement; nil where the hosts do not suffice
	Placements  map[string]*Run `json:"placements"` // runs that reach the goal, with extra hosts if necessary
	AllHostsRun *Run            `json:"on_hosts"`   // gpupool with all GPUs of the hosts; nil if a model does not fit

	// HostMiB and Models describe gpupool's smallest run that meets the goal, or AllHostsRun if there is none.
	HostMiB int64   `json:"host_memory_mib"`
	Models  []Model `json:"models"`

	Alternatives []Alternative `json:"alternatives,omitempty"`
	Assumptions  []string      `json:"assumptions"`
}

// Run is the result of simulating one placement on a given number of GPUs.
type Run struct {
	GPUs int `json:"gpus"`
	slo.Summary
	score serving.Score
}

// Model is a model's estimated size and its latency results.
type Model struct {
	Name       string `json:"name"`
	GPUs       int    `json:"gpus"` // of one replica; 0 for a LoRA adapter
	WeightsMiB int64  `json:"weights_mib"`

	// These are in tokens. The requests to a LoRA adapter count for its base model.
	Context        int `json:"context_length,omitempty"`
	LongestRequest int `json:"longest_request,omitempty"`
	ShorterContext int `json:"shorter_context_length,omitempty"` // holds twice that; 0 if it would not be shorter

	slo.Summary
}

type planner struct {
	Plan
	Options
	traffic   serving.Traffic
	costs     serving.ClusterConfig
	earlyStop serving.Objectives // for runs that end once they cannot reach the goal
	measured  map[string]serving.Measured
	noReloads bool

	gpus      int   // how many GPUs the hosts have in total
	mostGPUs  int   // how many the models can use, with all the copies that they may have
	asleepMiB int64 // host memory with the replicas that the load needs asleep
	needsPins bool  // the goal is met only if no model is swapped
	tooLarge  bool  // a model fits no host's GPUs
	lacksRAM  bool  // a model's weights on the CPU fit no host
}

// Make computes the plan for a request log.
func Make(ctx context.Context, o Options) (_ *Plan, err error) {
	p, log := planner{Options: o, measured: map[string]serving.Measured{}}, o.Log
	var c config.Config
	if o.Config != "" {
		c, err = config.Load(o.Config)
		p.costs.NoRearrange = !c.RearrangeModels
	} else {
		c.Models, err = p.readServer(ctx)
	}
	if err != nil {
		return nil, err
	}
	machine, err := p.parseMachine()
	if err != nil {
		return nil, err
	}
	p.GPUs = map[string]*int{pooled: nil, static: nil, dedicated: nil}
	p.Placements = map[string]*Run{}
	if err := p.loadModels(ctx, c.Models, log); err != nil {
		return nil, err
	}

	log.NoteCountIfAny(shortenPauses(log.Requests), "%d pauses of over a week without a request were shortened to a week.")
	replayed := sample(log.Requests)
	log.NoteCountIfAny(len(log.Requests)-len(replayed),
		"The log is long, so 20 stretches of 10,000 requests from all over it were replayed, and %d requests were not.")
	p.Assumptions = slices.Concat(log.Notes, strings.Split(assumptions, "\n"))
	p.traffic.Requests = withWarmUp(replayed, len(p.Models))
	p.traffic.Timeout = serving.ClientTimeout
	p.earlyStop = serving.Objectives{WarmUp: warmUp, Cancelled: ctx.Err, GoodputGoal: serving.GoodputGoal}
	switch {
	case p.lacksRAM:
	case p.tooLarge:
		p.adviseOnContexts(p.mostGPUs + 1)
	default:
		p.compare(ctx)
		p.summarize()
	}
	p.addSummaryf("%d requests in %s, on %s.", len(log.Requests), log.Requests[len(log.Requests)-1].At.Round(time.Second), machine)
	return &p.Plan, ctx.Err()
}

// addModel adds a model to the plan, and checks that it fits a host.
func (p *planner) addModel(m serving.Model, adapter bool, cpuMiB int64) {
	x := Model{Name: m.Name}
	memory := m.Memory
	if !adapter {
		x.GPUs = max(memory.Devices, 1)
		x.WeightsMiB = memory.WeightsMiB
		p.mostGPUs += x.GPUs * max(m.MaxReplicas, 1)
	}
	p.Models = append(p.Models, x)
	if cpuMiB > p.costs.HostMiB {
		p.lacksRAM = true
		p.addSummaryf("Model %s does not fit: beside the GPU, its weights need %s of RAM.", m.Name, cost.GiB(cpuMiB))
	} else if cpuMiB > 0 && !adapter {
		p.Log.Notes = append(p.Log.Notes, fmt.Sprintf("Model %s also needs %s of RAM for weights on the CPU, which is assumed to read 50 GiB/s.", m.Name, cost.GiB(cpuMiB)))
	}
	if !adapter && !p.fitsHost(m) {
		p.tooLarge = true
		p.addSummaryf("Model %s does not fit: it needs %d x %s of GPU memory, and a host has %d x %s. "+
			"Change its tensor-parallel size, context length or memory flags, quantise it, or use larger GPUs.",
			m.Name, x.GPUs, cost.GiB(memory.BaseMiB()+memory.RequiredKVMiB()), p.costs.HostGPUs, cost.GiB(p.costs.GPU.MiB))
	}
}

func (p *planner) fitsHost(m serving.Model) bool {
	return m.Memory.Fits(p.costs.GPU.MiB) && m.Memory.Devices <= p.costs.HostGPUs
}

// meetsGoal reports whether a run reached its end with enough good requests, and never ran a GPU or a host out of memory.
func meetsGoal(s serving.Score) bool {
	return !s.EndedEarly && s.Overcommits == 0 && s.ClientSLO.Good >= serving.GoodputGoal
}

// record reports a run's progress, and stores the run if it is the placement's smallest so far that meets the goal.
// name is the placement, and gpus is the number of GPUs that the run simulated.
func (p *planner) record(name string, gpus int, s serving.Score) *Run {
	r := &Run{gpus, s.ClientSLO, s}
	if meetsGoal(s) {
		if smallest := p.Placements[name]; smallest == nil || gpus <= smallest.GPUs {
			p.Placements[name] = r
			if gpus <= p.gpus { // The run needs no more GPUs than the hosts have.
				p.GPUs[name] = &gpus
			}
		}
	}
	p.Progress(name + " on " + gpuCount(gpus))
	return r
}

// compare finds the fewest GPUs that each placement needs.
func (p *planner) compare(ctx context.Context) {
	t := &p.traffic
	fullRun := serving.Objectives{WarmUp: warmUp, Cancelled: ctx.Err}
	// Simulate gpupool on all of the hosts' GPUs in the background, while the searches run.
	onHosts := make(chan serving.Score)
	go func() { onHosts <- serving.Gpupool(t, p.gpus, p.costs, fullRun) }()

	// search returns the fewest GPUs on which a placement meets the goal, or most+1 if even those are too few. It tries
	// guess first, and records every run.
	search := func(name string, policy serving.Policy, t *serving.Traffic, guess, most int) int {
		return serving.FewestGPUs(guess, 1, most+1, func(gpus int) bool {
			return meetsGoal(p.record(name, gpus, policy(t, gpus, p.costs, p.earlyStop)).score)
		})
	}

	baselines := serving.NewBaselines(t, p.costs, p.earlyStop)
	sized, alone := baselines.SizedTraffic(), baselines.Dedicated()
	for i, m := range sized.Models {
		if sized.Base[i] == i {
			p.asleepMiB += (m.Memory.ProcessMiB() + m.Memory.WeightsMiB) * int64(m.MaxReplicas)
		}
	}
	p.record(dedicated, alone.PeakGPUs, alone)
	staticGPUs := search(static, serving.Static, sized, 1 /* guess */, alone.PeakGPUs)
	search(pooled, serving.Gpupool, t, staticGPUs/3 /* guess */, p.mostGPUs)
	p.AllHostsRun = p.record(pooled, p.gpus, <-onHosts)
	if r := p.Placements[pooled]; r != nil && r.GPUs <= staticGPUs {
		return
	}

	// Swapping did worse than static placement, so try gpupool again with every model pinned awake.
	if meetsGoal(p.record(pooled, staticGPUs, p.simulate(p.vary(func(m *serving.Model) { m.Pinned = true }), staticGPUs)).score) {
		p.needsPins = true
		p.addSummaryf("This plan needs pinned: true for every model. " +
			"Otherwise too many requests meet a model that is swapped out, or was stopped because host memory was short.")
	}
}
