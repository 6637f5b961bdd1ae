package serving

import (
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/selector"
)

// The rules by which a request to a selector gets its model. All run on gpupool's scheduler.
const (
	RuleGpupool     = "gpupool"      // package selector, with the default patience
	RuleFirstChoice = "first_choice" // always the first target, as with an alias
	RuleWarm        = "llama_swap"   // its strategy warm: the first that is ready, else starting, else the first; with a remote, spillover
)

// SelectorScenario is an office in which some conversations accept any of several models.
type SelectorScenario struct {
	Name string

	office   office
	llamaCpp bool
	percent  int // of the conversations; the others name their model
	// route returns the targets of a conversation that would ask for a model, best first.
	route func(model int, selects bool) []int

	hasRemote bool // as the last target of every selector
}

// GPUs returns the office's number of GPUs.
func (s SelectorScenario) GPUs() int { return s.office.gpus }

// SelectorScenarios returns a team that swaps six models, two rivals that cannot be awake together, and offices with a remote.
func SelectorScenarios() []SelectorScenario {
	threeAlike := func(model int, selects bool) []int { // Models 0, 2 and 4 stand in for each other, as do 1, 3 and 5.
		targets := []int{model}
		for other := model % 2; selects && other < 6; other += 2 {
			if other != model {
				targets = append(targets, other)
			}
		}
		return targets
	}
	rivals := func(_ int, selects bool) []int { // The few direct callers keep waking the stand-in.
		if selects {
			return []int{0, 1}
		}
		return []int{1}
	}
	type days = workload.OfficeDays
	return []SelectorScenario{
		{"selector-4090", office{"RTX-4090", 1, 56, 8192, "8b8 14b4 oss20 7b 4b 8b4", days{Requests: 1000}, 0}, false, 50, threeAlike, false},
		{"selector-rivals", office{"L40S", 1, 64, 16384, "14b 9b", days{Requests: 3000}, 0}, true, 99, rivals, false},
		remoteScenario("remote-one-gpu", 1), remoteScenario("remote-two-gpus", 2),
	}
}

// SelectorScore is the result of one rule. Shares are from 0 to 1.
type SelectorScore struct {
	Swaps float64 `json:"swaps"` // for all callers

	Selected CallerScore `json:"selected"` // the requests to selectors
	Direct   CallerScore `json:"direct"`   // the others

	Preferred    float64 `json:"preferred"`     // the share of Selected that their first target answered
	ModelChanges float64 `json:"model_changes"` // the share of their follow-up turns that got another model than the last
	TokensOut    float64 `json:"tokens_out"`    // the share of their prompt and output tokens that went to a remote
}

// CallerScore describes the requests of some callers.
type CallerScore struct {
	MeanTTFTS float64 `json:"mean_ttft_s"` // of those that were answered
	Good      float64 `json:"good"`
	Failed    float64 `json:"failed"` // a count
}

// Mean returns a rule's mean result over some seeds.
func (s SelectorScenario) Mean(rule string, firstSeed uint64, seeds int) (mean SelectorScore, _ error) {
	add := func(sum *float64, x float64) { *sum += x / float64(seeds) }
	addCallers := func(sum *CallerScore, x CallerScore) {
		add(&sum.MeanTTFTS, x.MeanTTFTS)
		add(&sum.Good, x.Good)
		add(&sum.Failed, x.Failed)
	}
	for i := range uint64(seeds) {
		x, err := s.run(rule, firstSeed+i)
		if err != nil {
			return mean, err
		}
		add(&mean.Swaps, x.Swaps)
		add(&mean.Preferred, x.Preferred)
		add(&mean.ModelChanges, x.ModelChanges)
		add(&mean.TokensOut, x.TokensOut)
		addCallers(&mean.Selected, x.Selected)
		addCallers(&mean.Direct, x.Direct)
	}
	return mean, nil
}

func (s SelectorScenario) run(rule string, seed uint64) (SelectorScore, error) {
	t, c, err := s.office.generate(seed)
	if err != nil {
		return SelectorScore{}, err
	}
	for i := range t.Models {
		if s.llamaCpp {
			t.Models[i].useLlamaCpp()
		}
	}
	p := newPool(t, s.office.gpus, c, Objectives{TTFT: 10 * time.Second, ITL: 100 * time.Millisecond})
	g := &selectorGateway{pool: p, scenario: s, rule: rule, turns: map[int]int{}, spilling: map[int][]*selectedRequest{}}
	g.patience, _ = apitype.ModelSpec{}.ParsePatience() // It is the default.
	p.sched = g
	swaps := p.run().Switches
	return g.score(swaps), p.control.Fault()
}

// useLlamaCpp gives a model an engine that cannot sleep, but starts as fast as it reads its weights.
func (m *Model) useLlamaCpp() {
	m.Memory.CanSleep, m.Memory.CanRestOnDisk, m.Memory.CanOffloadKV, m.Memory.Python = false, false, false, false
	m.Memory.OverheadMiB, m.Memory.MaxTokens, m.Parallel = 1024, 4*m.Memory.ContextTokens, 4
	m.times = new(m.Memory.ExpectedTimes())
	m.times.Start = m.times.Reload + time.Second
}

// selectorGateway stands between the simulated clients and the scheduler, and does what package endpoint does for
// selectors. No engine fails here, so it lacks the fallback.
type selectorGateway struct {
	pool     *pool
	scenario SelectorScenario
	rule     string
	patience time.Duration

	conversations selector.Conversations
	wishes        selector.Wishes
	turns         map[int]int        // by conversation, so far
	selections    []*selectedRequest // by the ID of the request
	queued        []*selectedRequest // those that may still move
	nextCheck     work.Time
	out           []event.Command
	loads         int

	spilling map[int][]*selectedRequest // by model: the requests that spillOver may still count
}

// selectedRequest is a request with its choices. A direct one has only one target.
type selectedRequest struct {
	*request
	selector.Request
	turn    selector.Turn
	wentOut bool
}

// firstLoadID is above the IDs of the clients' requests.
const firstLoadID = 1 << 40

// Next implements scheduler.
func (g *selectorGateway) Next() work.Time { return earliest(g.pool.control.Next(), g.nextCheck) }

// Step implements scheduler.
func (g *selectorGateway) Step(now work.Time, ev event.Event) []event.Command {
	g.out = g.out[:0]
	if arrival, ok := ev.(event.RequestArrived); ok {
		g.choose(now, g.pool.requests[arrival.Request])
	} else {
		g.send(now, ev)
	}
	if g.nextCheck != 0 && g.nextCheck <= now {
		g.nextCheck = 0
		g.moveQueued(now)
		g.grantWish(now)
	}
	if g.nextCheck == 0 && (len(g.queued) > 0 || g.wishes.Pending()) {
		g.nextCheck = now.Add(selector.CheckEvery)
	}
	return g.out
}

// send passes an event to the scheduler, and keeps the commands for the gateway's own loads from the simulator.
func (g *selectorGateway) send(now work.Time, ev event.Event) {
	var loaded []event.RequestID
	for _, c := range g.pool.control.Step(now, ev) {
		var id event.RequestID
		switch c := c.(type) {
		case event.DispatchRequest:
			if id = c.Request; id >= firstLoadID {
				loaded = append(loaded, id)
			}
		case event.RejectRequest:
			id = c.Request
		case event.SetBuffering:
			id = c.Request
		}
		if id < firstLoadID {
			g.out = append(g.out, c)
		}
	}
	for _, id := range loaded {
		g.send(now, event.RequestFinished{Request: id})
	}
}

func (g *selectorGateway) outlooks(now work.Time) selector.Outlooks {
	return func(target string) schedule.Outlook {
		if target == remoteTarget {
			return remoteOutlook()
		}
		return g.pool.control.Outlook(now, target)
	}
}

func (g *selectorGateway) choose(now work.Time, req *request) {
	r := &selectedRequest{request: req, Request: selector.Request{Patience: g.patience}}
	r.LLMRequest = new(*r.LLMRequest) // The traffic keeps the model that was drawn.
	for _, model := range g.scenario.route(r.Model, selector.Bucket("", uint64(r.Chat)) < g.scenario.percent) {
		r.Order = append(r.Order, engineName(model))
	}
	if g.scenario.hasRemote {
		r.Order = append(r.Order, remoteTarget)
	}
	g.turns[r.Chat]++
	g.selections = append(g.selections, r)
	r.turn = selector.Turn{Conversation: selector.Conversation{Key: uint64(r.Chat)}, Messages: g.turns[r.Chat]}

	target := r.Order[0]
	var skipped []selector.Skip
	switch {
	case len(r.Order) == 1:
	case g.rule == RuleWarm && g.scenario.hasRemote:
		target = g.spillOver(now, r)
	case g.rule == RuleWarm:
		target = warmest(r.Order, g.outlooks(now))
	case g.rule == RuleGpupool:
		r.Previous = g.conversations.Previous(now, r.turn)
		target, skipped = selector.Choose(r.Request, g.outlooks(now))
		g.queued = append(g.queued, r)
	}
	g.queue(now, r, target, skipped)
}

// warmest follows strategyWarm in llama-swap's internal/server/selector.go.
func warmest(targets []string, outlookOf selector.Outlooks) string {
	best := slices.IndexFunc(targets, func(name string) bool { return outlookOf(name).Awake })
	if best < 0 {
		best = slices.IndexFunc(targets, func(name string) bool { return outlookOf(name).Coming })
	}
	return targets[max(best, 0)]
}

func (g *selectorGateway) queue(now work.Time, r *selectedRequest, target string, skipped []selector.Skip) {
	g.conversations.Record(now, r.turn, target, target == remoteTarget)
	if r.Previous == "" {
		g.wishes.Add(now, skipped, r.Patience)
	}
	if target == remoteTarget {
		g.answerRemotely(now, r)
		return
	}
	r.Model = parseNumericName(target)
	g.send(now, g.pool.arrivalEvent(r.request))
}

func (g *selectorGateway) moveQueued(now work.Time) {
	g.queued = slices.DeleteFunc(g.queued, func(r *selectedRequest) bool {
		isDispatched := func(c event.Command) bool { // The simulator has yet to see the commands of this step.
			dispatch, ok := c.(event.DispatchRequest)
			return ok && dispatch.Request == event.RequestID(r.id)
		}
		if r.finished || r.engine != nil || slices.ContainsFunc(g.out, isDispatched) {
			return true
		}
		present := engineName(r.Model)
		target, reason := selector.Move(r.Request, present, now.Sub(r.arrival), g.outlooks(now))
		if target != "" {
			g.send(now, event.RequestFinished{Request: event.RequestID(r.id)})
			g.queue(now, r, target, []selector.Skip{{Target: present, Reason: reason}})
		}
		return target != ""
	})
}

func (g *selectorGateway) grantWish(now work.Time) {
	if target := g.wishes.Due(now, func(name string) schedule.Outlook { return g.pool.control.OutlookWithPool(now, name) }); target != "" {
		g.loads++
		g.send(now, event.RequestArrived{Request: event.RequestID(firstLoadID + g.loads), Model: target, IsLoadCommand: true, KeepsBackoff: true})
	}
}

func (g *selectorGateway) score(swaps int) SelectorScore {
	var selected, direct []*request
	var preferred, followUps, changes, tokens, tokensOut float64
	lastModel := map[int]int{}
	for _, r := range g.selections {
		if len(r.Order) == 1 {
			direct = append(direct, r.request)
			continue
		}
		selected = append(selected, r.request)
		model := r.Model
		if tokens += float64(r.Prompt + r.Output); r.wentOut {
			model, tokensOut = -1, tokensOut+float64(r.Prompt+r.Output)
		} else if engineName(model) == r.Order[0] {
			preferred++
		}
		if last, continues := lastModel[r.Chat]; continues {
			followUps++
			if last != model {
				changes++
			}
		}
		lastModel[r.Chat] = model
	}
	return SelectorScore{
		Swaps: float64(swaps), Selected: scoreCallers(selected), Direct: scoreCallers(direct),
		Preferred: preferred / math.Max(float64(len(selected)), 1), ModelChanges: changes / math.Max(followUps, 1),
		TokensOut: tokensOut / math.Max(tokens, 1),
	}
}

func scoreCallers(all []*request) (s CallerScore) {
	for _, r := range all {
		switch {
		case r.client.Tokens == 0:
			s.Failed++
			continue
		case r.client.Good():
			s.Good++
		}
		s.MeanTTFTS += r.client.First.Seconds()
	}
	s.MeanTTFTS /= math.Max(float64(len(all))-s.Failed, 1)
	s.Good /= math.Max(float64(len(all)), 1)
	return s
}
