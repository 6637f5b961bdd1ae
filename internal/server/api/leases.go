package api

import (
	"context"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

// leaseAPI grants GPUs to programs that gpupool does not run.
type leaseAPI struct{ *submitter }

func (s *leaseAPI) routes() {
	g := s.group("leases")
	register(g, op{
		id:      "create-lease",
		route:   "POST /v1/leases",
		status:  201,
		summary: "Request a lease on GPUs for an external program",
	}, s.createLease)
	register(g, op{id: "list-leases", route: "GET /v1/leases", summary: "List leases by ID"}, s.listLeases)
	register(g, op{
		id:      "get-lease",
		route:   "GET /v1/leases/{id}",
		summary: "Show a lease, optionally waiting until it is granted or has ended",
	}, s.getLease)
	register(g, op{
		id:      "renew-lease",
		route:   "POST /v1/leases/{id}/renew",
		summary: "Renew a lease for another TTL",
	}, s.renewLease)
	register(g, op{
		id:      "renew-leases",
		route:   "POST /v1/leases/renew",
		summary: "Renew several leases or tasks, report their load, and learn which are being preempted",
	}, s.renewLeases)
	register(g, op{
		id:      "release-lease",
		route:   "DELETE /v1/leases/{id}",
		summary: "Release a lease, or cancel a queued one",
	}, s.releaseLease)
}

func (s *leaseAPI) createLease(ctx context.Context, in *struct {
	KeyHeader
	TraceHeader
	Body apitype.LeaseSpec
}) (*response[apitype.Lease], error) {
	spec, err := in.Body.Work()
	if err != nil {
		return nil, err
	}
	spec.Trace = in.trace()
	s.resolveKinds(&spec, in.Body.GPUs)
	out, err := s.submitSpec(ctx, engine.SubmitWithDefaults{Spec: spec}, in.Key, nil)
	return created(out.Lease, "/v1/leases/", out.Lease.ID), err
}

// leaseStatus is taskStatus for an external lease.
func (s *leaseAPI) leaseStatus(ctx context.Context, id work.TaskID) (query.TaskStatus, error) {
	t, err := s.taskStatus(ctx, id)
	if err != nil && s.isListedForeignTask(ctx, id) {
		return t, err
	}
	if err != nil || !t.Spec.IsExternalLease() {
		return t, query.LeaseNotFound(id)
	}
	return t, nil
}

func (s *leaseAPI) showLease(ctx context.Context, id work.TaskID) (*response[apitype.Lease], error) {
	if _, err := s.leaseStatus(ctx, id); err != nil {
		return nil, err
	}
	return respond(s.Loop.Lease(scopeOf(ctx), id))
}

func (s *leaseAPI) listLeases(ctx context.Context, in *struct {
	PageQuery
	State []string `query:"state,explode" format:"states" doc:"As for tasks; default: active"`
}) (*response[apitype.Page[apitype.Lease]], error) {
	if len(in.State) == 0 {
		in.State = []string{query.Active}
	}
	items := s.Loop.Leases(scopeOf(ctx), in.State, in.first(), in.Limit)
	return pageOf(items, in.Limit, func(l apitype.Lease) string { return strconv.FormatUint(l.ID, 10) }), nil
}

func (s *leaseAPI) getLease(ctx context.Context, in *struct {
	IDPath
	WaitQuery
}) (*response[apitype.Lease], error) {
	if _, err := s.leaseStatus(ctx, in.ID); err != nil {
		return nil, err
	}
	if err := s.longPoll(ctx, in.ID, in.WaitQuery, query.TaskStatus.Pending); err != nil {
		return nil, err
	}
	return s.showLease(ctx, in.ID)
}

func (s *leaseAPI) renewLease(ctx context.Context, in *struct {
	IDPath
	Body apitype.Renewal
}) (*response[apitype.Lease], error) {
	if _, err := s.leaseStatus(ctx, in.ID); err != nil {
		return nil, err
	}
	if _, err := s.Loop.Apply(ctx, engine.Renew{Task: in.ID, Epoch: in.Body.Epoch}); err != nil {
		return nil, err
	}
	return s.showLease(ctx, in.ID)
}

// renewLeases reports a result for each lease, so that one lost lease does not fail the others.
func (s *leaseAPI) renewLeases(ctx context.Context, in *struct{ Body apitype.Renewals }) (*response[apitype.Renewed], error) {
	errByLease := make(map[work.TaskID]error, len(in.Body.Leases))
	for _, l := range in.Body.Leases {
		id := work.TaskID(l.ID)
		if _, duplicate := errByLease[id]; duplicate {
			return nil, work.Invalidf("lease %d is listed twice: list each once, with the epoch that you hold", id)
		}
		errByLease[id] = nil
	}
	// One event renews all the leases, so there is one reply.
	reply := s.Loop.ApplyAll(ctx, s.Loop.PlanRenewal(scopeOf(ctx), in.Body.Leases))[0]
	for _, r := range reply.Refused {
		errByLease[r.Task] = r.Err
	}
	return respond(s.Loop.RenewalResults(scopeOf(ctx), in.Body.Leases, errByLease), reply.Err)
}

// releaseLease releases a lease that has been granted its GPUs, and cancels one that is still queued. The epoch numbers
// the grants of a lease, and is 0 if the client gave none.
func (s *leaseAPI) releaseLease(ctx context.Context, in *struct {
	IDPath
	Epoch uint32 `query:"epoch" doc:"Epoch of the lease; required once it is granted"`
}) (*response[apitype.Lease], error) {
	id := in.ID
	var ev engine.Event
	switch t, err := s.leaseStatus(ctx, id); {
	case err != nil:
		return nil, err
	case in.Epoch > 0 && t.HoldsResources:
		ev = engine.Release{Task: id, Epoch: in.Epoch}
	case in.Epoch > 0 || t.Pending() || t.State.Terminal(): // The engine rejects this if the lease has ended.
		ev = cancelEvent(ctx, id)
	default:
		return nil, work.Invalidf(
			"lease %d is granted: give its epoch, so that a newer grant is not released by mistake", id)
	}
	if _, err := s.Loop.Apply(ctx, ev); err != nil {
		return nil, err
	}
	return s.showLease(ctx, id)
}
