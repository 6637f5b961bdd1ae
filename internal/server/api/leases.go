package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// leaseAPI grants GPUs to programs that gpupool does not run.
type leaseAPI struct{ *submitter }

func (s *leaseAPI) routes() {
	const tag = "leases"
	register(s.server, op{id: "create-lease", method: post, path: "/v1/leases", summary: "Request a lease on GPUs for an external program", tag: tag, status: 201}, s.createLease)
	register(s.server, op{id: "list-leases", method: get, path: "/v1/leases", summary: "List leases by ID", tag: tag}, s.listLeases)
	register(s.server, op{id: "get-lease", method: get, path: "/v1/leases/{id}", summary: "Show a lease, optionally waiting until it is granted or has ended", tag: tag}, s.getLease)
	register(s.server, op{id: "renew-lease", method: post, path: "/v1/leases/{id}/renew", summary: "Renew a lease for another TTL", tag: tag}, s.renewLease)
	register(s.server, op{id: "renew-leases", method: post, path: "/v1/leases/renew", summary: "Renew several leases or tasks, report their load, and learn which are being preempted", tag: tag}, s.renewLeases)
	register(s.server, op{id: "release-lease", method: del, path: "/v1/leases/{id}", summary: "Release a lease, or cancel a queued one", tag: tag}, s.releaseLease)
}

func (s *leaseAPI) createLease(ctx context.Context, in *struct {
	KeyHeader
	TraceHeader
	Body apitype.LeaseSpec
}) (*answer[apitype.Lease], error) {
	spec, err := in.Body.Work()
	if err != nil {
		return nil, err
	}
	spec.Trace = in.trace()
	out := &answer[apitype.Lease]{}
	id, err := s.submitSpec(ctx, spec, in.Key, nil, func(v view, t *engine.Task) { out.Body = v.leaseWithReason(t) })
	if err != nil {
		return nil, err
	}
	out.Location = fmt.Sprintf("/v1/leases/%d", id)
	return out, nil
}

// fromLease is fromTask for the lease of an external client.
func fromLease[T any](ctx context.Context, s *server, id work.TaskID, f func(view, *engine.Task) T) (out T, err error) {
	err = s.readTask(ctx, id, func(v view, t *engine.Task) error {
		if !t.Spec.External() {
			return unknownLease(id)
		}
		out = f(v, t)
		return nil
	})
	if err != nil {
		return out, unknownLease(id)
	}
	return out, nil
}

func unknownLease(id work.TaskID) error {
	return work.Errorf(work.CodeNotFound, "lease %d not found; ended leases are retained for a limited time", id)
}

func (s *leaseAPI) showLease(ctx context.Context, id work.TaskID) (*answer[apitype.Lease], error) {
	return answerOf(fromLease(ctx, s.server, id, view.leaseWithReason))
}

// leaseWithReason shows a lease with the reason why it is queued.
func (v view) leaseWithReason(t *engine.Task) apitype.Lease {
	out := v.lease(t)
	if t.State == work.Queued {
		out.Reason = reason(v.Why(t))
	}
	return out
}

func (s *leaseAPI) listLeases(ctx context.Context, in *struct {
	PageQuery
	State []string `query:"state,explode" format:"states" doc:"As for tasks; default: active"`
}) (*answer[apitype.Page[apitype.Lease]], error) {
	if len(in.State) == 0 {
		in.State = []string{activeState}
	}
	wanted, q := states(in.State), &taskQuery{PageQuery: in.PageQuery}
	var items []apitype.Lease
	s.read(func(v view) {
		for t := range q.afterCursor(v.Engine) {
			if t.Spec.External() && who(ctx).owns(t.Spec.Tenant) && q.matches(t, wanted) {
				items = append(items, v.lease(t))
			}
			if len(items) > in.Limit {
				break
			}
		}
	})
	return pageOf(items, in.Limit, func(l apitype.Lease) string { return strconv.FormatUint(l.ID, 10) }), nil
}

func (s *leaseAPI) getLease(ctx context.Context, in *struct {
	IDPath
	WaitQuery
}) (*answer[apitype.Lease], error) {
	id := work.TaskID(in.ID)
	if _, err := fromLease(ctx, s.server, id, checkVisible); err != nil {
		return nil, err
	}
	if err := s.longPoll(ctx, id, in.WaitQuery, hasStarted); err != nil {
		return nil, err
	}
	return s.showLease(ctx, id)
}

func (s *leaseAPI) renewLease(ctx context.Context, in *struct {
	IDPath
	Body apitype.Renewal
}) (*answer[apitype.Lease], error) {
	id := work.TaskID(in.ID)
	if _, err := fromLease(ctx, s.server, id, checkVisible); err != nil {
		return nil, err
	}
	if _, err := s.host.Do(ctx, engine.Renew{Task: id, Epoch: in.Body.Epoch}); err != nil {
		return nil, err
	}
	return s.showLease(ctx, id)
}

// renewLeases reports a result for each lease, so that one lost lease does not fail the others.
func (s *leaseAPI) renewLeases(ctx context.Context, in *struct{ Body apitype.Renewals }) (*answer[apitype.Renewed], error) {
	refused := make(map[work.TaskID]error, len(in.Body.Leases))
	for _, l := range in.Body.Leases {
		id := work.TaskID(l.ID)
		if _, twice := refused[id]; twice {
			return nil, work.Errorf(work.CodeInvalid, "lease %d is listed twice: list each once, with the epoch that you hold", id)
		}
		refused[id] = nil
	}
	var renew []engine.Renew
	s.host.Read(func(e *engine.Engine) {
		for _, l := range in.Body.Leases {
			id := work.TaskID(l.ID)
			if _, err := findTask(e, who(ctx), id); err != nil {
				refused[id] = unknownLease(id)
			} else {
				renew = append(renew, engine.Renew{Task: id, Epoch: l.Epoch, Load: l.Load})
			}
		}
	})
	not, err := s.host.Renew(ctx, renew)
	if err != nil {
		return nil, err
	}
	for _, r := range not {
		refused[r.Task] = r.Err
	}
	out := &answer[apitype.Renewed]{}
	s.host.Read(func(e *engine.Engine) {
		for _, l := range in.Body.Leases {
			out.Body.Leases = append(out.Body.Leases, term(e, who(ctx), l, refused[work.TaskID(l.ID)]))
		}
	})
	return out, nil
}

// term returns a lease's expiry after a renewal, or the reason why it was not renewed.
func term(e *engine.Engine, c caller, h apitype.Held, refused error) apitype.Term {
	out := apitype.Term{ID: h.ID}
	t, err := findTask(e, c, work.TaskID(h.ID))
	if err == nil && t.Lease() != nil && t.Lease().At(h.Epoch) && (!t.Lease().Closing || !t.Spec.External()) {
		l := t.Lease()
		out.Expires = optional(l.Until())
		if by, why, asked := e.Asked(l); asked {
			out.Expires, out.Recalled, out.Reason = optional(by), true, new(reason(why))
		}
		return out
	}
	why, known := errors.AsType[*work.Error](cmp.Or(refused, err))
	if !known { // It ended after the renewal.
		out.Reason = new(reason(t.Reason))
		return out
	}
	out.Reason = &apitype.Reason{Code: string(why.Code), Message: why.Msg}
	return out
}

func (s *leaseAPI) releaseLease(ctx context.Context, in *struct {
	IDPath
	Epoch uint32 `query:"epoch" doc:"Epoch of the lease; required once it is granted"`
}) (*answer[apitype.Lease], error) {
	id := work.TaskID(in.ID)
	ev, err := fromLease(ctx, s.server, id, func(_ view, t *engine.Task) engine.Event {
		switch {
		case in.Epoch > 0 && t.Lease() != nil:
			return engine.Release{Task: id, Epoch: in.Epoch}
		case in.Epoch > 0 || !hasStarted(t) || t.State.Terminal(): // The engine rejects this if the lease has ended.
			return engine.Cancel{Task: id, By: who(ctx).String()}
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case ev == nil:
		return nil, work.Errorf(work.CodeInvalid, "lease %d is granted: give its epoch, so that a newer grant is not released by mistake", id)
	}
	if _, err := s.host.Do(ctx, ev); err != nil {
		return nil, err
	}
	return s.showLease(ctx, id)
}
