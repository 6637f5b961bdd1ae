// Package calendar stores bookings (advance reservations): GPUs that belong to one tenant for a period. Look-ups
// are linear in the number of bookings, which pools limit for each tenant.
package calendar

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

type (
	// Booked creates a booking, or moves it to other GPUs or another pool.
	Booked struct {
		Booking work.Booking `json:"booking"`
	}

	// BookingReviewed records a review: a timed check in which the engine warns or evicts other tenants' tasks, or
	// releases unused GPUs. Its fields are those of Entry.
	BookingReviewed struct {
		ID          uint64    `json:"id"`
		ReviewAt    work.Time `json:"look"`
		UnusedSince work.Time `json:"empty,omitempty"`
	}

	// BookingEnded states that a booking has ended, and why.
	BookingEnded struct {
		ID     uint64 `json:"id"`
		Tenant string `json:"tenant,omitempty"` // empty in format 11 and older
		Reason string `json:"why"`
		Missed bool   `json:"missed,omitempty"` // no server saw its end come; see Entries.Missed
	}
)

// Kind names the fact (state change) in the journal and in the event stream.
func (Booked) Kind() string          { return "booking.set" }
func (BookingReviewed) Kind() string { return "booking.seen" } // see Booked.Kind
func (BookingEnded) Kind() string    { return "booking.over" } // see Booked.Kind

// Notice is how long before a booking starts the tasks on its GPUs are warned.
const Notice = time.Hour

// Entry is a booking that has not ended. The JSON keys are persisted; do not rename them.
type Entry struct {
	work.Booking
	ReviewAt    work.Time `json:"look"`            // when it is next reviewed
	UnusedSince work.Time `json:"empty,omitempty"` // since when some of its GPUs have been unused, or 0

	// ReleasedAt is when its tenant last left each GPU since it began. A review cannot see a task that came and went.
	ReleasedAt map[int]work.Time `json:"released,omitempty"`
}

// Entries is the calendar's part of a snapshot.
type Entries struct {
	Bookings    []*Entry `json:"bookings,omitempty"` // by ID
	LastBooking uint64   `json:"last_booking,omitempty"`

	// Missed are the bookings whose end the clock has jumped over, with that moment as ReviewAt. They return if the clock
	// is set back.
	Missed []*Entry `json:"missed_bookings,omitempty"`
}

// Calendar holds the bookings of all pools.
type Calendar struct {
	state   Entries
	cluster *placement.Cluster
	timers  *timer.Heap
}

// New returns an empty calendar.
func New(c *placement.Cluster, timers *timer.Heap) *Calendar {
	return &Calendar{cluster: c, timers: timers}
}

// Apply applies a journaled state change: Booked, BookingReviewed or BookingEnded.
func (c *Calendar) Apply(now work.Time, f any) {
	switch f := f.(type) {
	case Booked:
		b := c.Get(f.Booking.ID)
		if b == nil {
			b = c.add(f.Booking.ID)
		}
		isRescheduled := b.From != f.Booking.From
		b.passOnUse(f.Booking.GPUs)
		b.Booking = f.Booking
		if isRescheduled {
			b.awaitStart(now)
		}
		c.setTimer(b)
	case BookingReviewed:
		b := c.Get(f.ID)
		b.ReviewAt = f.ReviewAt
		b.UnusedSince = f.UnusedSince
		c.setTimer(b)
	case BookingEnded:
		if f.Missed {
			c.keepMissed(now, c.Get(f.ID))
		}
		c.state.Bookings = slices.DeleteFunc(c.state.Bookings, func(b *Entry) bool { return b.ID == f.ID })
	}
}

// add makes the entry of a new booking, or of a missed one that returns.
func (c *Calendar) add(id uint64) *Entry {
	b := &Entry{Booking: work.Booking{ID: id, From: -1}}
	i, _ := slices.BinarySearchFunc(c.All(), id, func(o *Entry, id uint64) int { return cmp.Compare(o.ID, id) })
	c.state.Bookings = slices.Insert(c.state.Bookings, i, b)
	c.state.LastBooking = max(c.state.LastBooking, id)
	c.state.Missed = slices.DeleteFunc(c.state.Missed, func(o *Entry) bool { return o.ID == id })
	return b
}

// awaitStart schedules the first review. Its GPUs are not unused before it begins.
func (b *Entry) awaitStart(now work.Time) {
	b.ReviewAt = max(now, b.From.Add(-Notice))
	b.UnusedSince = max(now, b.From)
	b.ReleasedAt = nil
}

// NoteRelease records that a tenant's task has left some GPUs.
func (c *Calendar) NoteRelease(now work.Time, tenant string, held []work.Slice) {
	for _, b := range c.All() {
		for _, s := range held {
			if b.Tenant == tenant && now > b.From && slices.Contains(b.GPUs, s.GPU) {
				if b.ReleasedAt == nil {
					b.ReleasedAt = map[int]work.Time{}
				}
				b.ReleasedAt[s.GPU] = now
			}
		}
	}
}

// passOnUse lets the GPUs to which a booking moves count as used when those that they replace were.
func (b *Entry) passOnUse(to []int) {
	var latest work.Time
	for _, n := range b.GPUs {
		if !slices.Contains(to, n) {
			latest = max(latest, b.ReleasedAt[n])
			delete(b.ReleasedAt, n)
		}
	}
	for _, n := range to {
		if latest != 0 && !slices.Contains(b.GPUs, n) {
			b.ReleasedAt[n] = latest
		}
	}
}

// setTimer schedules the engine's next check of a booking. The timer carries the booking's ID in Owner.Task.
func (c *Calendar) setTimer(b *Entry) {
	c.timers.Add(b.ReviewAt, timer.Booking, work.Owner{Task: work.TaskID(b.ID)})
}

// All lists the bookings by ID. The caller must not modify them.
func (c *Calendar) All() []*Entry { return c.state.Bookings }

// NextID is the ID for a new booking.
func (c *Calendar) NextID() uint64 { return c.state.LastBooking + 1 }

// Get returns a booking, or nil.
func (c *Calendar) Get(id uint64) *Entry {
	if i := slices.IndexFunc(c.All(), func(b *Entry) bool { return b.ID == id }); i >= 0 {
		return c.All()[i]
	}
	return nil
}

// GPUs lists the GPUs of a booking that are still in its pool: hosts can be removed or moved.
func (c *Calendar) GPUs(b *Entry) []int {
	removed := func(n int) bool {
		return n >= len(c.cluster.GPUs) || c.cluster.GPUs[n].Removed() || c.cluster.Hosts[c.cluster.GPUs[n].Host].Pool != b.Pool
	}
	if !slices.ContainsFunc(b.GPUs, removed) {
		return b.GPUs
	}
	return slices.DeleteFunc(slices.Clone(b.GPUs), removed)
}

// KeptGPUs is like GPUs, without those that are open to other tenants.
func (c *Calendar) KeptGPUs(b *Entry) []int {
	if len(b.OpenGPUs) == 0 {
		return c.GPUs(b)
	}
	return slices.DeleteFunc(slices.Clone(c.GPUs(b)), func(n int) bool { return slices.Contains(b.OpenGPUs, n) })
}

// Snapshot returns the bookings, which are valid until the next Apply.
func (c *Calendar) Snapshot() Entries { return c.state }

// Restore loads the bookings of a snapshot and sets their timers.
func (c *Calendar) Restore(s Entries) {
	c.state = s
	for _, b := range c.All() {
		c.setTimer(b)
	}
}

// Check verifies that no GPU is booked twice for the same time.
func (c *Calendar) Check() error {
	for i, b := range c.All() {
		for _, o := range c.All()[:i] {
			if o.Overlaps(&b.Booking) && slices.ContainsFunc(b.GPUs, func(n int) bool { return slices.Contains(o.GPUs, n) }) {
				return fmt.Errorf("bookings %d and %d are of the same GPUs at the same time", o.ID, b.ID)
			}
		}
	}
	return nil
}
