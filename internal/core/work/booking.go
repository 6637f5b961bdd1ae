package work

import (
	"slices"
	"strings"
	"time"
)

// Booking is GPUs that a tenant has to itself from one time to another.
type Booking struct {
	ID     uint64 `json:"id"`
	Tenant string `json:"tenant"`
	Pool   string `json:"pool"`
	GPUs   []int  `json:"gpus"` // their numbers
	From   Time   `json:"from"`
	To     Time   `json:"to"`
	By     string `json:"by"`
}

// Overlaps reports whether two bookings want some time of the same pool.
func (b *Booking) Overlaps(o *Booking) bool {
	return b.Pool == o.Pool && b.From < o.To && o.From < b.To
}

// BookingRules are what a pool lets its tenants book. Zero values: nothing.
type BookingRules struct {
	Longest time.Duration `json:"longest,omitempty"` // booking
	Ahead   time.Duration `json:"ahead,omitempty"`   // of its start
	Open    int           `json:"open,omitempty"`    // bookings of a tenant that are not over
	Wait    time.Duration `json:"wait,omitempty"`    // for someone to come, and to come back
}

// GPUList writes numbers of GPUs for people: GPUs 0-3, 6.
func GPUList(gpus []int) string {
	list := strings.Join(formatRanges(slices.Sorted(slices.Values(gpus))), ", ")
	if len(gpus) == 1 {
		return "GPU " + list
	}
	return "GPUs " + list
}
