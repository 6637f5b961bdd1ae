package explain

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// InterruptingBooking returns the first booking of another tenant that may begin while a task still holds its GPUs, or nil.
func (ex *Explainer) InterruptingBooking(t *state.Task) (first *work.Booking) {
	l := t.CurrentLease
	if l == nil || l.Closing || t.Spec.NoPreempt || l.Milli() == 0 {
		return nil
	}
	for _, b := range ex.bookings.All() {
		isAhead := b.Tenant != l.Tenant() && ex.Now < b.From && ex.LatestReleaseTime(t) > b.From
		if !isAhead || first != nil && first.From <= b.From {
			continue
		}
		isBooked := func(gpu int) bool { return slices.Contains(b.GPUs, gpu) }
		if slices.ContainsFunc(l.Parts, func(p *state.Part) bool {
			return slices.ContainsFunc(p.Slices, func(s work.Slice) bool { return isBooked(s.GPU) })
		}) {
			first = &b.Booking
		}
	}
	return first
}

func describeInterruption(b *work.Booking) string {
	switch {
	case b == nil:
		return ""
	case b.All:
		return fmt.Sprintf("its GPUs are booked for maintenance until %s: it is preempted if it still runs at %s", b.To.Text(), b.From.Text())
	}
	return fmt.Sprintf("its GPU is borrowed until another tenant's booking begins: it is preempted if it still runs at %s", b.From.Text())
}
