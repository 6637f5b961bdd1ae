package openai

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/sharedctx"
	"github.com/gpupool/gpupool/internal/models/slots"
)

// engineSlots is the state of one llama.cpp engine.
type engineSlots struct {
	openLedger sync.Once
	ledger     *sharedctx.Ledger
	maxTokens  int // see engine.Options

	launch cachescope.Launch

	learning   sync.Mutex
	hasLearned bool   // see learnTemplate
	bos        string // the text of its first token, if it is marked

	// These are used if it is steered.
	inspecting     sync.Mutex
	table          *slots.Table // nil until the engine has been inspected
	steersMessages bool
	copies         bool // see engine.LlamaProps.CopiesBusySlots
}

// slotTables holds the slots of each engine, by endpoint.Engine.Instance.
type slotTables struct {
	mu         sync.Mutex
	byInstance map[string]*engineSlots
}

func (t *slotTables) get(instance string, all *endpoint.Endpoint) *engineSlots {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byInstance[instance] == nil {
		launches := all.Launches()
		kept := map[string]*engineSlots{instance: {launch: launches[instance]}}
		for running := range launches { // map order is irrelevant: a copy, without the engines that have ended
			if s := t.byInstance[running]; s != nil {
				kept[running] = s
			}
		}
		t.byInstance = kept
	}
	return t.byInstance[instance]
}

// inspect asks the engine about its slots, unless that has been done.
func (s *engineSlots) inspect(ctx context.Context, e endpoint.Engine, control engine.LlamaSlots) error {
	s.inspecting.Lock()
	defer s.inspecting.Unlock()
	if s.table != nil {
		return nil
	}
	props, err := control.Props(ctx)
	if err != nil {
		return err
	}
	if props.Slots == 0 {
		return Refusal(work.CodeUnavailable, "the engine's /props lacks total_slots, so its callers cannot be kept apart: "+
			"upgrade llama.cpp, or give it --cache-ram to share its cache", 0)
	}
	if s.steersMessages = control.Steers(ctx, "/v1/messages"); ctx.Err() != nil {
		return ctx.Err()
	}
	kind, _ := engine.Find(e.Kind) // An unknown kind does not start.
	s.copies = props.CopiesBusySlots() && !kind.Options(e.Command, e.Env).SplitContext
	s.table = slots.New(int(props.Slots))
	return nil
}

// slotControl makes the gateway's own requests to an engine.
func slotControl(e endpoint.Engine) engine.LlamaSlots {
	return func(ctx context.Context, method, path string, body []byte) ([]byte, error) {
		resp, err := roundTrip(ctx, e, method, path, http.Header{"Content-Type": {"application/json"}}, payloadOf(body))
		if err != nil {
			return nil, errors.Join(errEngineLost, err)
		}
		defer resp.Body.Close()
		answer, err := io.ReadAll(io.LimitReader(resp.Body, maxPollBytes))
		switch {
		case err != nil:
			return nil, errors.Join(errEngineLost, err)
		case resp.StatusCode != http.StatusOK:
			return nil, parseEngineError(resp.StatusCode, answer[:min(len(answer), maxErrorBytes)])
		}
		return answer, nil
	}
}

// describeSlotRequest notes what the choice of a slot needs of the body, before that is spilled.
func (x *exchange) describeSlotRequest() {
	const maxOpening = 128 << 10
	q, opening := &x.req, &bytes.Buffer{}
	for _, name := range []string{"system", "instructions", "input_prefix", "prompt"} {
		opening.Write(q.json.fields[name][:min(len(q.json.fields[name]), maxOpening)])
	}
	isFollowUp := false
	for _, name := range []string{"messages", "input"} {
		if q.json.fields[name] != nil {
			writeOpening(opening, q.json.fields[name])
		}
		for message := range skimElements(q.json.fields[name]) {
			isFollowUp = isFollowUp || string(skimField(message, `"role"`)) == `"assistant"`
		}
	}
	x.slotRequest = slots.Request{
		Opening:    bytes.Clone(opening.Bytes()[:min(opening.Len(), maxOpening)]),
		Size:       len(q.raw),
		IsChat:     isChat(x.path),
		IsFollowUp: isFollowUp,
		// Each further choice takes a slot that the engine picks.
		Steerable: q.json.fields != nil && generatesText(x.path) && q.maxNumber("n", "n_cmpl") <= 1,
	}
}

// takeSlot waits for a slot without another scope's prompt, if the engine needs that, and sets x.slot.
func (x *exchange) takeSlot(ctx context.Context, e endpoint.Engine) error {
	if x.slot, x.slotRequest.DeclinesReuse = nil, false; !e.SeparatesSlots || !readsPrompt(x.path) {
		return nil
	}
	s, control := x.gateway.slots.get(e.Instance, x.gateway.Endpoint), slotControl(e)
	if err := s.inspect(ctx, e, control); err != nil {
		return err
	}
	r := x.slotRequest
	isMessages := strings.HasSuffix(x.path, "/messages")
	r.Scope = x.caller.TenantScope()
	r.Steerable = r.Steerable && (s.steersMessages || !isMessages)
	r.Copies, r.AlwaysReuses = s.copies, isMessages // That route drops cache_prompt.
	if pools(x.path) && !x.base().CachesPooling {   // These read no cache, so all callers' requests share one turn.
		r.Scope = "pooling"
	}
	grant, err := s.table.Acquire(ctx, r)
	if err != nil {
		return err
	}
	wipe := control.Wipe
	if pools(x.path) { // Its input does not begin with the chat template, and one token is much quicker.
		wipe = control.Empty
	}
	var wipes errgroup.Group
	for _, slot := range grant.Wipe {
		wipes.Go(func() error { return wipe(ctx, slot) })
	}
	// An encoder cannot be wiped, and has no cache that could give a prompt away either.
	if err := wipes.Wait(); err != nil && (!pools(x.path) || errors.Is(err, errEngineLost)) {
		s.table.Release(grant)
		return err
	}
	s.table.Wiped(grant)
	// A request can outlast its grant in the engine: if its client has left, or if an earlier server sent it.
	x.slotRequest.DeclinesReuse = grant.NoReuse || s.copies && len(control.Busy(ctx)) >= s.table.Running()
	x.slot, x.freeSlot = &grant.Slot, func() { s.table.Release(grant) }
	return nil
}

// releaseSlot passes the slot on. The engine has finished with it, even if the client has yet to read the answer.
func (x *exchange) releaseSlot() {
	if x.freeSlot != nil {
		x.freeSlot()
		x.freeSlot = nil
	}
}
