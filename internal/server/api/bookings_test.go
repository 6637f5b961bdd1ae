package api_test

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// All tenants see a booking, but another tenant cannot cancel it.
func TestBookings(t *testing.T) {
	w := start(t, options{})
	if _, err := w.host.Apply(t.Context(), engine.SetPools{Pools: []work.Pool{{Name: "main", Mode: work.Dynamic, Booking: work.BookingRules{MaxDuration: 8 * time.Hour, MaxAdvance: 48 * time.Hour, MaxPerTenant: 1, UnusedTimeout: time.Minute}}}}); err != nil {
		t.Fatal(err)
	}
	from := time.Now().Add(24 * time.Hour).Truncate(time.Second)
	spec := apitype.BookingSpec{GPUs: 2, From: from.Format(time.RFC3339), For: "8h"}
	b, err := w.alice.Book(t.Context(), spec)
	if err != nil || b.Tenant != "alice" || len(b.GPUs) != 2 || !b.From.Equal(from) || !b.To.Equal(from.Add(8*time.Hour)) {
		t.Fatalf("booked %+v, %v", b, err)
	}
	if _, err := w.alice.Book(t.Context(), spec); err == nil {
		t.Error("a booking over the tenant's limit was accepted")
	}
	if all, err := w.bob.Bookings(t.Context()); err != nil || len(all) != 1 || all[0].ID != b.ID || all[0].Tenant != "alice" {
		t.Errorf("bob sees %+v, %v", all, err)
	}
	if err := w.bob.Unbook(t.Context(), b.ID); err == nil {
		t.Error("bob cancelled alice's booking")
	}
	ok(t, w.alice.Unbook(t.Context(), b.ID))
	if all, err := w.alice.Bookings(t.Context()); err != nil || len(all) != 0 {
		t.Errorf("left is %+v, %v", all, err)
	}
}
