package api

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// bookingAPI manages advance reservations.
type bookingAPI struct{ *submitter }

func (s *bookingAPI) routes() {
	const tag = "bookings"
	register(s.server, op{
		id:          "list-bookings",
		method:      get,
		path:        "/v1/bookings",
		tag:         tag,
		summary:     "List bookings by start time",
		description: "All callers see all bookings, so that they can plan around them.",
	}, s.listBookings)
	register(s.server, op{
		id:      "make-booking",
		method:  post,
		path:    "/v1/bookings",
		tag:     tag,
		status:  201,
		summary: "Reserve GPUs in advance",
	}, s.makeBooking)
	register(s.server, op{
		id:      "delete-booking",
		method:  del,
		path:    "/v1/bookings/{id}",
		tag:     tag,
		status:  204,
		summary: "Cancel a booking",
	}, s.deleteBooking)
}

func (s *bookingAPI) listBookings(ctx context.Context, in *PageQuery) (*response[apitype.Page[apitype.Booking]], error) {
	return pageByIndex(s.loop.Bookings(), *in), nil
}

func (s *bookingAPI) makeBooking(ctx context.Context, in *struct{ Body apitype.BookingSpec }) (*response[apitype.Booking], error) {
	// The tenant and the pool are resolved as for a task, which is all that this spec is for.
	spec := work.Spec{Tenant: in.Body.Tenant, Pool: in.Body.Pool}
	if err := s.resolveTenant(ctx, &spec); err != nil {
		return nil, err
	}
	s.resolvePool(&spec)
	from, duration, err := in.Body.Work()
	if err != nil {
		return nil, err
	}
	id, err := s.loop.Apply(ctx, engine.Book{
		Tenant:   spec.Tenant,
		Pool:     spec.Pool,
		GPUs:     in.Body.GPUs,
		From:     from,
		Duration: duration,
		By:       callerFrom(ctx).String(),
	})
	if err != nil {
		return nil, err
	}
	return respond(s.loop.Booking(scopeOf(ctx), uint64(id)))
}

func (s *bookingAPI) deleteBooking(ctx context.Context, in *struct {
	ID uint64 `path:"id" minimum:"1" doc:"ID of the booking"`
}) (*struct{}, error) {
	// The lookup is the ownership check: it fails for a booking outside the caller's scope.
	if _, err := s.loop.Booking(scopeOf(ctx), in.ID); err != nil {
		return nil, err
	}
	_, err := s.loop.Apply(ctx, engine.Unbook{ID: in.ID, By: callerFrom(ctx).String()})
	return nil, err
}
