package book

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A booking of all GPUs (work.Booking.All) announces a maintenance window. Other tenants' tasks treat it as they do any
// booking: those that end in time start, and the rest wait.

// BookAll books every GPU of a pool, for its maintenance.
func (bp *Policy) BookAll(ev Book) error {
	if isRepeated, err := bp.answerRepetition(ev); isRepeated {
		return err
	}
	ev.GPUs = 1
	if err := bp.validate(ev); err != nil {
		return err
	}
	from := max(ev.From, bp.Now)
	b := work.Booking{ID: bp.bookings.NextID(), Tenant: ev.Tenant, Pool: ev.Pool, From: from, To: from.Add(ev.Duration), By: ev.By}
	b.ByOperator, b.All = true, true
	b.IdempotencyKey, b.Fingerprint = ev.IdempotencyKey, ev.Fingerprint
	for _, o := range bp.bookings.All() {
		if o.Overlaps(&b) {
			return work.Conflictf("cannot book all GPUs: booking %d of %s has %s from %s to %s; choose another time, or cancel it with gpupool book remove %[1]d",
				o.ID, o.Tenant, work.GPUList(o.GPUs), o.From.Text(), o.To.Text())
		}
	}
	if b.GPUs = bp.allGPUsFor(&b); len(b.GPUs) == 0 {
		return work.Conflictf("pool %s has no GPUs to book", b.Pool)
	}
	bp.Out.Task = work.TaskID(b.ID)
	bp.Emit(state.Booked{Booking: b})
	return nil
}

// allGPUsFor lists the GPUs of a booking's pool. Another booking can have some of them only after two pools were merged.
func (bp *Policy) allGPUsFor(b *work.Booking) (gpus []int) {
	for _, g := range bp.Cluster.GPUs {
		hasIt := func(o *calendar.Entry) bool {
			return o.ID != b.ID && o.Overlaps(b) && slices.Contains(o.GPUs, g.Number)
		}
		if !g.Removed() && bp.HostAt(g.Host).Pool == b.Pool && !slices.ContainsFunc(bp.bookings.All(), hasIt) {
			gpus = append(gpus, g.Number)
		}
	}
	return gpus
}

// CoverNewGPUs adds the GPUs that have joined a pool to its maintenance windows, before a task can start on them. A card
// that is replaced during the window is such a GPU.
func (bp *Policy) CoverNewGPUs() {
	for _, b := range bp.bookings.All() {
		if p := bp.pools.ByName[b.Pool]; !b.All || !p.NeedsPass {
			continue
		}
		if gpus := bp.allGPUsFor(&b.Booking); len(gpus) > 0 && !slices.Equal(gpus, b.GPUs) {
			grown := b.Booking
			grown.GPUs = gpus
			bp.Emit(state.Booked{Booking: grown})
		}
	}
}

// maintenanceDuring returns a booking of all GPUs that overlaps b, or nil.
func (bp *Policy) maintenanceDuring(b *work.Booking) *calendar.Entry {
	for _, o := range bp.bookings.All() {
		if o.All && o.Overlaps(b) {
			return o
		}
	}
	return nil
}
