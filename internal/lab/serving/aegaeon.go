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

// group is queued requests for one model. They are prefilled consecutively, to share one model switch.
type group struct {
	model int
	queue []*request
}

// decodeGPU gives each of its batches one turn per round.
type decodeGPU struct {
	batcher
	batches     []*batch // the first is running
	turns       int      // remaining in this round
	turnEnd     work.Time
	loadedModel *Model
	active      bool // the first batch is decoding; false during a model switch
}

// batch is one model's requests on a decode GPU, and the length of its turn.
type batch struct {
	model      int
	requests   []*request
	turnLength time.Duration
}

// Aegaeon serves traffic with Aegaeon's policy.
func Aegaeon(t *Traffic, gpus int, c ClusterConfig, o Objectives) Score {
	prefillGPUs := max(1, (gpus*prefillGPUsPer8+4)/8) // rounded to the nearest
	return runAegaeon(t, prefillGPUs, max(1, gpus-prefillGPUs), c, o)
}

func runAegaeon(t *Traffic, prefillGPUs, decodeGPUs int, c ClusterConfig, o Objectives) Score {
	p := &aegaeon{simulation: newSimulation(t, c, o)}
	for range prefillGPUs {
		p.prefillGPUs = append(p.prefillGPUs, &prefillGPU{})
	}
	var batchers []*batcher
	for range decodeGPUs {
		decoder := &decodeGPU{batcher: batcher{sim: &p.simulation}}
		p.decodeGPUs = append(p.decodeGPUs, decoder)
		batchers = append(batchers, &decoder.batcher)
	}
	return p.runPolicy(batchers, p.onArrival, func(x simEvent) {
		if x.decode {
			p.onDecodeEvent(x)
		} else {
			p.onPrefillDone(x.gpu)
		}
	})
}

// onArrival adds a request to an open group of its model, or starts a group on the least loaded prefill GPU.
func (ag *aegaeon) onArrival(req *request) {
	var target *prefillGPU
	shortestQueue := 0
	for _, prefiller := range ag.prefillGPUs {
		n := 0
		for i := range prefiller.groups {
			if g := &prefiller.groups[i]; g.model == req.Model && len(g.queue) < maxGroupSize {
				g.queue = append(g.queue, req)
				return
			}
			n += len(prefiller.groups[i].queue)
		}
		if target == nil || n < shortestQueue {
			target, shortestQueue = prefiller, n
		}
	}
	target.groups = append(target.groups, group{req.Model, []*request{req}})
	if target.current == nil {
		ag.startPrefill(target)
	}
}

// startPrefill starts a GPU's next request, after a model switch if necessary.
func (ag *aegaeon) startPrefill(prefiller *prefillGPU) {
	for len(prefiller.groups) > 0 && len(prefiller.groups[0].queue) == 0 {
		prefiller.groups = prefiller.groups[1:]
	}
	if len(prefiller.groups) == 0 {
		prefiller.current = nil
		return
	}
	g := &prefiller.groups[0]
	prefiller.current = g.queue[0]
	g.queue = g.queue[1:]
	m := &ag.traffic.Models[g.model]
	duration := m.Prefill.duration(prefiller.current.Prompt, 1)
	if prefiller.model != m {
		prefiller.model = m
		duration += ag.costs.switchTime(m)
		ag.countSwitch(ag.now)
	}
	ag.events.add(simEvent{at: ag.now.Add(duration), gpu: slices.Index(ag.prefillGPUs, prefiller)})
}

// onPrefillDone emits the first token and hands the request to a decode GPU.
func (ag *aegaeon) onPrefillDone(gpu int) {
	prefiller := ag.prefillGPUs[gpu]
	req := prefiller.current
	req.prefilled = true
	req.generated = 1
	// Record one token, both in the client's stream and for the SLO attainment.
	req.client.receive(ag.now.Sub(req.arrival), 0 /* interval */, 1 /* token */)
	req.addTokens(&ag.objectives, ag.now, 0 /* interval */, 1 /* token */, ag.scoreboard)
	if req.Output == 1 {
		ag.finish(req, true) // The response is complete.
	} else {
		ag.assignDecode(req)
	}
	ag.startPrefill(prefiller)
}

// assignDecode adds a request to an open batch of its model, or starts a batch on the GPU with the fewest.
func (ag *aegaeon) assignDecode(req *request) {
	for i, decoder := range ag.decodeGPUs {
		for k, b := range decoder.batches {
			isRunning := k == 0 && decoder.active
			maxBatch := ag.traffic.Models[req.Model].MaxBatch
			// During its turn, a batch's requests are in the batcher and not in b.requests.
			isFull := len(b.requests) >= maxBatch || isRunning && len(decoder.running) >= maxBatch
			if b.model != req.Model || isFull {
				continue
			}
			if isRunning {
				decoder.add(ag.now, req)
				ag.scheduleNext(i)
			} else {
				b.requests = append(b.requests, req)
			}
			return
		}
	}
	decoder := slices.MinFunc(ag.decodeGPUs, func(a, b *decodeGPU) int { return cmp.Compare(len(a.batches), len(b.batches)) })
	decoder.batches = append(decoder.batches, &batch{model: req.Model, requests: []*request{req}})
	if len(decoder.batches) == 1 {
		ag.startTurn(slices.Index(ag.decodeGPUs, decoder))
	}
}

// startTurn switches a decode GPU to its next batch, and plans a new round if the last one has ended.
func (ag *aegaeon) startTurn(gpu int) {
	decoder := ag.decodeGPUs[gpu]
	if len(decoder.batches) == 0 {
		decoder.turns = 0
		return
	}
	if decoder.turns == 0 {
		ag.planRound(decoder)
	}
	decoder.turns--
	b := decoder.batches[0]
	m := &ag.traffic.Models[b.model]
	at := ag.now
	if decoder.loadedModel != m {
		decoder.loadedModel = m
		at = at.Add(ag.costs.switchTime(m))
		ag.countSwitch(ag.now)
	}
	decoder.turnEnd = at.Add(b.turnLength)
	decoder.active = false
	decoder.generation++
	ag.events.add(simEvent{at: at, gpu: gpu, decode: true, generation: decoder.generation})
}

// planRound sizes each batch's turn so that it generates enough tokens to last its clients a whole round, as far
// as maxTurnSeconds allows.
//
// A batch's share is the fraction of the GPU's time that it needs to meet the inter-token latency SLO: 0.1 for steps of
// 10 ms and an SLO of 100 ms. Each batch decodes for share/alpha of the round, and model switches take the rest.
// Clients therefore get tokens fast enough if alpha is at most 1. A lower alpha needs longer turns, so alpha is the
// lowest value, from minAlpha up, at which no turn exceeds maxTurnSeconds.
func (ag *aegaeon) planRound(decoder *decodeGPU) {
	slices.SortFunc(decoder.batches, func(a, b *batch) int { return cmp.Compare(a.model, b.model) })
	var totalShare, maxShare, switchSeconds float64
	shares := make([]float64, len(decoder.batches))
	for i, b := range decoder.batches {
		tokens := 0
		for _, req := range b.requests {
			tokens += ag.contextLength(req)
		}
		m := &ag.traffic.Models[b.model]
		shares[i] = m.Decode.duration(tokens, 1).Seconds() / ag.objectives.ITL.Seconds()
		totalShare += shares[i]
		maxShare = max(maxShare, shares[i])
		switchSeconds += ag.costs.switchTime(m).Seconds()
	}
	alpha := max(switchSeconds*maxShare/maxTurnSeconds+totalShare, minAlpha)
	for i, b := range decoder.batches {
		b.turnLength = work.Seconds(switchSeconds * shares[i] / (alpha - totalShare))
	}
	decoder.turns = len(decoder.batches)
}

// onDecodeEvent handles the end of a model switch, a request or a turn.
func (ag *aegaeon) onDecodeEvent(x simEvent) {
	decoder := ag.decodeGPUs[x.gpu]
	if x.generation != decoder.generation { // The GPU has changed since the event was scheduled.
		return
	}
	b := decoder.batches[0]
	if !decoder.active { // The switch has ended, so the turn begins.
		decoder.active = true
		decoder.wake(ag.now, &ag.traffic.Models[b.model], b.requests)
		b.requests = nil
		ag.scheduleNext(x.gpu)
		return
	}
	decoder.runUntil(ag.now)
	ag.ended = ag.ended[:0] // This policy has no scheduler to report finished requests to.
	if len(decoder.running) > 0 && ag.now < decoder.turnEnd {
		ag.scheduleNext(x.gpu)
		return
	}
	// The turn is over. An unfinished batch goes to the back.
	b.requests = decoder.sleep(ag.now)
	decoder.active = false
	decoder.batches = decoder.batches[1:]
	if len(b.requests) > 0 {
		decoder.batches = append(decoder.batches, b)
	}
	ag.startTurn(x.gpu)
}

// scheduleNext replaces a decode GPU's pending event with one for the end of its turn, or of a request if that is
// sooner.
func (ag *aegaeon) scheduleNext(gpu int) {
	decoder := ag.decodeGPUs[gpu]
	at := decoder.turnEnd
	if next := decoder.next(); next != 0 {
		at = min(at, next)
	}
	decoder.generation++
	ag.events.add(simEvent{at: max(at, ag.now), gpu: gpu, decode: true, generation: decoder.generation})
}

// AegaeonDecodeOnly measures Aegaeon's policy on one decode GPU. Each model gets a free prefill GPU.
func AegaeonDecodeOnly(t *Traffic, c ClusterConfig, o Objectives) Score {
	return runAegaeon(t, len(t.Models), 1, c, o)
}
