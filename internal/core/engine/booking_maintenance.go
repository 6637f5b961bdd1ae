package engine

import (
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A booking of all GPUs (work.Booking.All) announces a maintenance window. Other tenants' tasks treat it as they do any
// booking: those that end in time start, and the rest wait.

// BookAll books every GPU of a pool, whatever runs there or is guaranteed. The caller checks that an operator asks. GPUs
// and Kind are ignored. The booking's ID is returned in Output.Task.
type BookAll Book

func (ev BookAll) apply(e *Engine) { e.step.out.Err = e.bookingPolicy.bookAll(Book(ev)) }

func (bp *bookingPolicy) bookAll(ev Book) error {
	ev.GPUs = 1
	if err := bp.validate(ev); err != nil {
		return err
	}
	from := max(ev.From, bp.now)
	b := work.Booking{ID: bp.bookings.NextID(), Tenant: ev.Tenant, Pool: ev.Pool, From: from, To: from.Add(ev.Duration), By: ev.By}
	b.ByOperator, b.All = true, true
	for _, o := range bp.bookings.All() {
		if o.Overlaps(&b) {
			return work.Conflictf("cannot book all GPUs: booking %d of %s has %s from %s to %s; choose another time, or cancel it with gpupool book remove %[1]d",
				o.ID, o.Tenant, work.GPUList(o.GPUs), o.From.Text(), o.To.Text())
		}
	}
	if b.GPUs = bp.allGPUsFor(&b); len(b.GPUs) == 0 {
		return work.Conflictf("pool %s has no GPUs to book", b.Pool)
	}
	bp.out.Task = work.TaskID(b.ID)
	bp.emit(Booked{Booking: b})
	return nil
}

// allGPUsFor lists the GPUs of a booking's pool. Another booking can have some of them only after two pools were merged.
func (bp *bookingPolicy) allGPUsFor(b *work.Booking) (gpus []int) {
	for _, g := range bp.cluster.GPUs {
		hasIt := func(o *booking.Entry) bool { return o.ID != b.ID && o.Overlaps(b) && slices.Contains(o.GPUs, g.Number) }
		if !g.Removed() && bp.hostAt(g.Host).Pool == b.Pool && !slices.ContainsFunc(bp.bookings.All(), hasIt) {
			gpus = append(gpus, g.Number)
		}
	}
	return gpus
}

// coverNewGPUs adds the GPUs that have joined a pool to its maintenance windows, before a task can start on them. A card
// that is replaced during the window is such a GPU.
func (bp *bookingPolicy) coverNewGPUs() {
	for _, b := range bp.bookings.All() {
		if p := bp.pools.byName[b.Pool]; !b.All || !p.needsPass {
			continue
		}
		if gpus := bp.allGPUsFor(&b.Booking); len(gpus) > 0 && !slices.Equal(gpus, b.GPUs) {
			grown := b.Booking
			grown.GPUs = gpus
			bp.emit(Booked{Booking: grown})
		}
	}
}

// maintenanceDuring returns a booking of all GPUs that overlaps b, or nil.
func (bp *bookingPolicy) maintenanceDuring(b *work.Booking) *booking.Entry {
	for _, o := range bp.bookings.All() {
		if o.All && o.Overlaps(b) {
			return o
		}
	}
	return nil
}

// awaitsMaintenance reports whether a queued task cannot start until a maintenance window has ended.
func (pl *placer) awaitsMaintenance(t *Task) bool {
	return slices.ContainsFunc(pl.bookings.All(), func(b *booking.Entry) bool {
		return b.All && b.Pool == t.pool.Name && !pl.mayUseBooked(t, b)
	})
}

// DescribeTasksInTheWay names other tenants' jobs that may still hold a booking's GPUs when it begins, for an operator.
func (e *Engine) DescribeTasksInTheWay(b *work.Booking) string {
	var preempted, staying []work.TaskID
	for _, l := range e.Leases() {
		holdsGPU := anyGPU(l.heldParts(), func(g int) bool { return slices.Contains(b.GPUs, g) })
		switch t := l.task; {
		case !holdsGPU || l.Closing || t.Tenant() == b.Tenant || t.IsModelWorker() || e.env.latestReleaseTime(t) <= b.From:
		case t.Spec.NoPreempt:
			staying = append(staying, t.ID)
		default:
			preempted = append(preempted, t.ID)
		}
	}
	var clauses []string
	all := func(work.TaskID) bool { return true }
	if len(preempted) > 0 {
		clauses = append(clauses, taskList(preempted, all)+" will be preempted if still running when it begins")
	}
	if len(staying) > 0 {
		clauses = append(clauses, taskList(staying, all)+" cannot be preempted, and may run on until gpupool gpus drain")
	}
	return strings.Join(clauses, "; ")
}
