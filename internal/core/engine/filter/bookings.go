package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// EndangeredGPUs lists the GPUs that another tenant's booking could lose if t started on them. Those are all GPUs of a
// booking that has open ones, because the ones that others use are opened first.
func (pl *Placer) EndangeredGPUs(t *state.Task) (gpus []int) {
	for _, b := range pl.Bookings.All() {
		if len(b.OpenGPUs) > 0 && b.Tenant != t.Tenant() && pl.LatestReleaseTime(t) > b.From {
			gpus = append(gpus, pl.Bookings.GPUs(b)...)
		}
	}
	return gpus
}

// CountEndangered counts t's EndangeredGPUs among parts.
func (pl *Placer) CountEndangered(t *state.Task, parts []work.Part) (n int) {
	for _, g := range pl.EndangeredGPUs(t) {
		if state.AnyGPU(parts, func(own int) bool { return own == g }) {
			n++
		}
	}
	return n
}

// SparingBookings returns the first placement that search finds as it is given more and more of t's EndangeredGPUs.
func (pl *Placer) SparingBookings(t *state.Task, search func() []work.Part) []work.Part {
	anywhere := search()
	if pl.CountEndangered(t, anywhere) == 0 {
		return anywhere
	}
	endangered := pl.EndangeredGPUs(t)
	for n := range endangered {
		unhide := pl.HideFromPlacement(endangered[n:])
		parts := search()
		unhide()
		if parts != nil {
			return parts
		}
	}
	return anywhere
}

// AwaitsMaintenance reports whether a queued task cannot start until a maintenance window has ended.
func (pl *Placer) AwaitsMaintenance(t *state.Task) bool {
	return slices.ContainsFunc(pl.Bookings.All(), func(b *calendar.Entry) bool {
		return b.All && b.Pool == t.Pool.Name && !pl.MayUseBooked(t, b)
	})
}

// GPUsAre returns a list of GPUs followed by "is" or "are", to start a message.
func GPUsAre(gpus []int) string {
	if len(gpus) == 1 {
		return work.GPUList(gpus) + " is"
	}
	return work.GPUList(gpus) + " are"
}
