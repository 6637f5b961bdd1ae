package openai

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/internal/models/endpoint"
)

// A request to llama.cpp waits for room in its context, and later ones wait behind it. So the prompt of a request that waits is
// counted, and refused if it exceeds the whole context. A request that does not wait costs nothing: the engine refuses it.

// mayBeTooLong reports whether the request's prompt could exceed a context. Its length is 0 if it is unknown.
func (x *exchange) mayBeTooLong(contextTokens int) bool {
	return x.contextRequest.Choices > 0 && x.contextRequest.PromptBound >= contextTokens
}

// lengthCheck returns a function that returns an error if the prompt can never fit into an engine, or nil if it surely fits.
// Any goroutine may call that function.
func (x *exchange) lengthCheck(e endpoint.Engine, list *listing) func(context.Context) error {
	if !x.sharesContext(e) || list.contextLength == 0 || !x.mayBeTooLong(list.contextLength) {
		return nil
	}
	body, err := x.rewrite(e, list)
	if err != nil { // It comes again when the request is sent.
		return nil
	}
	path, model, textBytes := x.path, x.model.Name, int(body.size)
	if x.hasMedia {
		textBytes = 4 * x.promptEstimate
	}
	return func(ctx context.Context) error {
		tokens := countPrompt(ctx, slotControl(e), path, body).Least
		if body.size > maxCountedBody {
			tokens = textBytes / 32 // Hardly any text has over 32 bytes a token.
		}
		if tokens < list.contextLength { // The engine needs room for one more (update_slots in tools/server/server-context.cpp).
			return nil
		}
		return &Error{
			Status: http.StatusBadRequest, Code: codeContextLength, Param: "messages",
			Message: fmt.Sprintf("the input is too long for model %s: shorten it (the request has at least %d tokens, "+
				"and exceeds the available context size of %d)", model, tokens, list.contextLength),
		}
	}
}

// checkWhileHeld ends the request's hold if its prompt can never fit. Call the result when the hold is over.
func (x *exchange) checkWhileHeld(ctx context.Context, e endpoint.Engine, list *listing) (stop func()) {
	check := x.lengthCheck(e, list)
	if check == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	timer := time.AfterFunc(endpoint.FirstQueueCheck, func() {
		defer close(ended)
		if err := check(ctx); err != nil {
			x.ticket.EndHold(err)
		}
	})
	return func() {
		if cancel(); !timer.Stop() {
			<-ended
		}
	}
}

// checkWhileQueued is endpoint.Ticket.WhileQueued. It asks the awake engine with the longest context, once for each model.
func (x *exchange) checkWhileQueued(ctx context.Context) error {
	if x.chooses() {
		c := x.ticket.Choice()
		if c == nil {
			return nil
		}
		x.setTarget(c.Target)
	}
	if x.lengthChecked == x.model || !x.kind().SharedContext || !x.mayBeTooLong(x.gateway.contextOf(x.model)) {
		return nil
	}
	var widest endpoint.Engine
	var list *listing
	for _, e := range x.gateway.Endpoint.AwakeEngines(cmp.Or(x.model.Base, x.model.Name)) {
		if l := x.gateway.listings.get(ctx, e, x.base()); list == nil || l.contextLength > list.contextLength {
			widest, list = e, l
		}
	}
	if list == nil {
		return nil
	}
	x.lengthChecked = x.model
	if x.chooses() {
		if err := x.prepareForTarget(); err != nil {
			return err
		}
	}
	if check := x.lengthCheck(widest, list); check != nil {
		return check(ctx)
	}
	return nil
}
