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
	register(s.server, op{id: "list-bookings", method: get, path: "/v1/bookings", tag: tag, summary: "List bookings by start time",
		description: "All callers see all bookings, so that they can plan around them."}, s.listBookings)
	register(s.server, op{id: "make-booking", method: post, path: "/v1/bookings", tag: tag, status: 201, summary: "Reserve GPUs in advance"}, s.makeBooking)
	register(s.server, op{id: "delete-booking", method: del, path: "/v1/bookings/{id}", tag: tag, status: 204, summary: "Cancel a booking"}, s.deleteBooking)
}

func (s *bookingAPI) listBookings(ctx context.Context, in *PageQuery) (*answer[apitype.Page[apitype.Booking]], error) {
	var items []apitype.Booking
	s.host.Read(func(e *engine.Engine) {
		for _, b := range e.Bookings() {
			items = append(items, bookingOf(b))
		}
	})
	return pageByIndex(items, *in), nil
}

func bookingOf(b work.Booking) apitype.Booking {
	return apitype.Booking{ID: b.ID, Tenant: b.Tenant, Pool: b.Pool, GPUs: b.GPUs, From: b.From.Std(), To: b.To.Std()}
}

func (s *bookingAPI) makeBooking(ctx context.Context, in *struct{ Body apitype.BookingSpec }) (*answer[apitype.Booking], error) {
	spec := work.Spec{Tenant: in.Body.Tenant, Pool: in.Body.Pool}
	if err := s.resolveTenant(ctx, &spec); err != nil {
		return nil, err
	}
	s.resolvePool(&spec)
	from, lasts, err := in.Body.Work()
	if err != nil {
		return nil, err
	}
	out := &answer[apitype.Booking]{}
	_, err = s.host.DoThen(ctx, engine.Book{Tenant: spec.Tenant, Pool: spec.Pool, GPUs: in.Body.GPUs, From: from, For: lasts, By: who(ctx).String()}, func(e *engine.Engine, id work.TaskID) {
		for _, b := range e.Bookings() {
			if b.ID == uint64(id) {
				out.Body = bookingOf(b)
			}
		}
	})
	return out, err
}

func (s *bookingAPI) deleteBooking(ctx context.Context, in *struct {
	ID uint64 `path:"id" minimum:"1" doc:"ID of the booking"`
}) (*struct{}, error) {
	c, known := who(ctx), false
	s.host.Read(func(e *engine.Engine) {
		for _, b := range e.Bookings() {
			known = known || b.ID == in.ID && c.owns(b.Tenant)
		}
	})
	if !known {
		return nil, work.Errorf(work.CodeNotFound, "booking %d does not exist, has ended, or belongs to another tenant", in.ID)
	}
	_, err := s.host.Do(ctx, engine.Unbook{ID: in.ID, By: c.String()})
	return nil, err
}
