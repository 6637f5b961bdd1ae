package query

import (
	"math"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

const outlookHours = 7 * 24

// BookingOutlook counts the GPUs that tasks and bookings take in the next week. Every caller gets the same counts, because
// a tenant cannot see the time limits behind them. The hours are those of the clock: if they began now, polling would
// reveal each limit to the second.
func (r Reader) BookingOutlook() (out apitype.BookingOutlook) {
	st := r.lock()
	defer st.Unlock()
	now := st.liveNow()
	var heldUntil []work.Time
	for _, g := range st.GPUs() {
		if g.Removed() {
			continue
		}
		var until work.Time
		for _, held := range g.Allocations {
			until = max(until, st.latestEnd(held.Owner.Task, now))
		}
		heldUntil = append(heldUntil, until)
	}
	out.GPUs = len(heldUntil)
	bookings := st.Bookings()
	first := now.Std().Truncate(time.Hour)
	for hour := range outlookHours {
		taken, booked := apitype.TakenGPUs{From: first.Add(time.Duration(hour) * time.Hour)}, map[int]bool{}
		from := work.TimeOf(taken.From)
		for _, until := range heldUntil {
			if until > max(from, now) {
				taken.Held++
			}
		}
		for _, b := range bookings {
			if b.From < from.Add(time.Hour) && b.To > from {
				for _, n := range b.GPUs {
					booked[n] = true
				}
			}
		}
		taken.Booked = len(booked)
		out.Hours = append(out.Hours, taken)
	}
	return out
}

// latestEnd is when a task that holds GPUs now has left them at the latest. It is after now.
func (st *State) latestEnd(id work.TaskID, now work.Time) work.Time {
	switch t := st.Task(id); {
	case t == nil || t.Lease() == nil: // They are being freed.
		return now + 1
	case t.RunTimeLimit() == 0:
		return math.MaxInt64
	default:
		return max(now.Add(t.RunTimeLimit()-t.LimitUsed(now)), now+1)
	}
}
