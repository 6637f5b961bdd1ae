package endpoint

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
)

// ErrEnded is the cause with which EndRequests cancels a request.
var ErrEnded = errors.New("an operator ended the request")

// Sender is what an operator needs in order to recognise a request, and to end it.
type Sender struct {
	RequestID, KeyName string
	Arrived            time.Time
	Cancel             context.CancelCauseFunc
	Call               cachescope.Call
}

// runsOn reports whether a client's request is with an engine of a model. An adapter's counts for its base model too.
func (t *Ticket) runsOn(model string) bool {
	isOfModel := t.Model.Name == model || t.Model.EngineName() == model
	return isOfModel && t.isDispatched() && t.Sender.Cancel != nil
}

// runsFor reports whether a request to a selector is with an engine.
func (t *Ticket) runsFor(selector string) bool {
	return t.selection != nil && t.selection.Selector.Name == selector && t.isDispatched()
}

func (t *Ticket) isDispatched() bool { return t.worker != nil || t.isRemote.Load() }

// RunningRequests lists a model's running requests, the oldest first. A tenant of "" means all.
func (e *Endpoint) RunningRequests(model, tenant string) []apitype.RunningRequest {
	all := []apitype.RunningRequest{}
	e.runInLoopAndWait(func() {
		now := time.Now()
		for t := range e.allTickets {
			if (t.runsOn(model) || t.runsFor(model)) && (tenant == "" || tenant == t.arrival.Tenant) {
				all = append(all, apitype.RunningRequest{
					ID: t.Sender.RequestID, Model: t.Model.Name, Tenant: t.arrival.Tenant, Key: t.arrival.Key, KeyName: t.Sender.KeyName,
					AgeS: now.Sub(t.Sender.Arrived).Seconds(), Prompt: t.arrival.PromptTokens, Answer: int(t.tokens.Load()),
				})
			}
		}
	})
	slices.SortFunc(all, func(a, b apitype.RunningRequest) int { return cmp.Compare(b.AgeS, a.AgeS) })
	return all
}

// EndRequests cancels a model's running requests, and returns how many there were. The model may have been removed.
func (e *Endpoint) EndRequests(model string) (n int) {
	e.runInLoopAndWait(func() {
		for t := range e.allTickets {
			if t.runsOn(model) {
				t.Sender.Cancel(ErrEnded)
				n++
			}
		}
	})
	return n
}
