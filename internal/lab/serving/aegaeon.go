package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Parameters from the Aegaeon paper (SOSP '25) and its artifact.
const (
	prefillGPUsPer8 = 3 // the other GPUs decode
	maxGroupSize    = 8
	maxTurnSeconds  = 4.0
	minAlpha        = 0.5 // lower limit of the paper's α; see planRound
)

// aegaeon is Aegaeon's disaggregated policy. Prefill GPUs serve requests first come, first served, grouped by
// model. Decode GPUs time-slice between models in weighted round-robin.
type aegaeon struct {
	simulation
	prefillGPUs []*prefillGPU
	decodeGPUs  []*decodeGPU
}

// prefillGPU prefills one request at a time.
type prefillGPU struct {
	groups  []group
	model   *Model
	current *request
}

type group struct {
	model int
	queue []*request
}

// decodeGPU gives each of its batches one turn per round.
type decodeGPU struct {
	batcher
	batches []*batch // the first is running
	turns   int      // remaining in this round
	end     work.Time
	last    *Model // the loaded model
	active  bool
}

// batch is one model's requests on a decode GPU, and the length of its turn.
type batch struct {
	model    int
	requests []*request
	quota    time.Duration
}

// Aegaeon serves traffic with Aegaeon's policy.
func Aegaeon(t *Traffic, gpus int, c Costs, o Objectives) Score {
	prefillGPUs := max(1, (gpus*prefillGPUsPer8+4)/8)
	return runAegaeon(t, prefillGPUs, max(1, gpus-prefillGPUs), c, o)
}

func runAegaeon(t *Traffic, prefillGPUs, decodeGPUs int, c Costs, o Objectives) Score {
	p := &aegaeon{simulation: newSimulation(t, c, o)}
	for range prefillGPUs {
		p.prefillGPUs = append(p.prefillGPUs, &prefillGPU{})
	}
	var batchers []*batcher
	for range decodeGPUs {
		w := &decodeGPU{batcher: batcher{sim: &p.simulation}}
		p.decodeGPUs = append(p.decodeGPUs, w)
		batchers = append(batchers, &w.batcher)
	}
	return p.runPolicy(batchers, p.onArrival, func(x event) {
		if x.decode {
			p.onDecodeEvent(x)
		} else {
			p.onPrefillDone(x.gpu)
		}
	})
}

// onArrival adds a request to an open group of its model, or starts a group on the least loaded prefill GPU.
func (p *aegaeon) onArrival(req *request) {
	var target *prefillGPU
	shortestQueue := 0
	for _, r := range p.prefillGPUs {
		n := 0
		for i := range r.groups {
			if g := &r.groups[i]; g.model == req.Model && len(g.queue) < maxGroupSize {
				g.queue = append(g.queue, req)
				return
			}
			n += len(r.groups[i].queue)
		}
		if target == nil || n < shortestQueue {
			target, shortestQueue = r, n
		}
	}
	target.groups = append(target.groups, group{req.Model, []*request{req}})
	if target.current == nil {
		p.startPrefill(target)
	}
}

// startPrefill starts a GPU's next request, after a model switch if necessary.
func (p *aegaeon) startPrefill(r *prefillGPU) {
	for len(r.groups) > 0 && len(r.groups[0].queue) == 0 {
		r.groups = r.groups[1:]
	}
	if len(r.groups) == 0 {
		r.current = nil
		return
	}
	g := &r.groups[0]
	r.current = g.queue[0]
	g.queue = g.queue[1:]
	m := &p.traffic.Models[g.model]
	duration := m.Prefill.duration(r.current.Prompt, 1)
	if r.model != m {
		r.model = m
		duration += p.costs.switchTime(m)
		p.countSwitch(p.now)
	}
	p.events.add(event{at: p.now.Add(duration), gpu: slices.Index(p.prefillGPUs, r)})
}

// onPrefillDone emits the first token and hands the request to a decode GPU.
func (p *aegaeon) onPrefillDone(gpu int) {
	r := p.prefillGPUs[gpu]
	req := r.current
	req.prefilled = true
	req.generated = 1
	req.client.receive(p.now.Sub(req.arrival), 0, 1)
	req.addTokens(p.objectives, p.now, 0, 1, &p.scoreboard)
	if req.Output == 1 {
		p.finish(req, true)
	} else {
		p.assignDecode(req)
	}
	p.startPrefill(r)
}

// assignDecode adds a request to an open batch of its model, or starts a batch on the GPU with the fewest.
func (p *aegaeon) assignDecode(req *request) {
	for i, w := range p.decodeGPUs {
		for k, b := range w.batches {
			isRunning := k == 0 && w.active
			if maxBatch := p.traffic.Models[req.Model].MaxBatch; b.model != req.Model || len(b.requests) >= maxBatch || isRunning && len(w.running) >= maxBatch {
				continue
			}
			if isRunning {
				w.add(p.now, req)
				p.scheduleNext(i)
			} else {
				b.requests = append(b.requests, req)
			}
			return
		}
	}
	w := slices.MinFunc(p.decodeGPUs, func(a, b *decodeGPU) int { return cmp.Compare(len(a.batches), len(b.batches)) })
	w.batches = append(w.batches, &batch{model: req.Model, requests: []*request{req}})
	if len(w.batches) == 1 {
		p.startTurn(slices.Index(p.decodeGPUs, w))
	}
}

// startTurn switches a decode GPU to its next batch, and plans a new round if the last one has ended.
func (p *aegaeon) startTurn(gpu int) {
	w := p.decodeGPUs[gpu]
	if len(w.batches) == 0 {
		w.turns = 0
		return
	}
	if w.turns == 0 {
		p.planRound(w)
	}
	w.turns--
	b := w.batches[0]
	m := &p.traffic.Models[b.model]
	at := p.now
	if w.last != m {
		w.last = m
		at = at.Add(p.costs.switchTime(m))
		p.countSwitch(p.now)
	}
	w.end = at.Add(b.quota)
	w.active = false
	w.generation++
	p.events.add(event{at: at, gpu: gpu, decode: true, generation: w.generation})
}

// planRound sizes each batch's turn so that it generates enough tokens to last its clients a whole round, as far
// as maxTurnSeconds allows.
func (p *aegaeon) planRound(w *decodeGPU) {
	slices.SortFunc(w.batches, func(a, b *batch) int { return cmp.Compare(a.model, b.model) })
	var totalShare, maxShare, switchSeconds float64
	shares := make([]float64, len(w.batches))
	for i, b := range w.batches {
		tokens := 0
		for _, req := range b.requests {
			tokens += p.contextLength(req)
		}
		m := &p.traffic.Models[b.model]
		shares[i] = m.Decode.duration(tokens, 1).Seconds() / p.objectives.ITL.Seconds()
		totalShare += shares[i]
		maxShare = max(maxShare, shares[i])
		switchSeconds += p.costs.switchTime(m).Seconds()
	}
	alpha := max(switchSeconds*maxShare/maxTurnSeconds+totalShare, minAlpha)
	for i, b := range w.batches {
		b.quota = seconds(switchSeconds * shares[i] / (alpha - totalShare))
	}
	w.turns = len(w.batches)
}

// onDecodeEvent handles the end of a model switch, a request or a turn.
func (p *aegaeon) onDecodeEvent(x event) {
	w := p.decodeGPUs[x.gpu]
	if x.generation != w.generation {
		return
	}
	b := w.batches[0]
	if !w.active {
		w.active = true
		w.wake(p.now, &p.traffic.Models[b.model], b.requests)
		b.requests = nil
		p.scheduleNext(x.gpu)
		return
	}
	w.runUntil(p.now)
	p.ended = p.ended[:0]
	if len(w.running) > 0 && p.now < w.end {
		p.scheduleNext(x.gpu)
		return
	}
	b.requests = w.sleep(p.now)
	w.active = false
	w.batches = w.batches[1:]
	if len(b.requests) > 0 {
		w.batches = append(w.batches, b)
	}
	p.startTurn(x.gpu)
}

func (p *aegaeon) scheduleNext(gpu int) {
	w := p.decodeGPUs[gpu]
	at := w.end
	if next := w.next(); next != 0 {
		at = min(at, next)
	}
	w.generation++
	p.events.add(event{at: max(at, p.now), gpu: gpu, decode: true, generation: w.generation})
}

// AegaeonDecodeOnly measures Aegaeon's policy on one decode GPU. Each model gets a free prefill GPU.
func AegaeonDecodeOnly(t *Traffic, c Costs, o Objectives) Score {
	return runAegaeon(t, len(t.Models), 1, c, o)
}
