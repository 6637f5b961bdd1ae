package book

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/state/statetest"
	"github.com/gpupool/gpupool/internal/core/work"
)

// fixture books the GPUs of one empty host for Ann, Bob and Lim.
type fixture struct {
	*Policy
	t *testing.T
}

func newFixture(t *testing.T, kinds ...string) fixture {
	rules := work.BookingRules{MaxDuration: 24 * time.Hour, MaxAdvance: 400 * time.Hour, MaxPerTenant: 3}
	st, s := statetest.New(work.Pool{Booking: rules}, kinds...)
	st.Record = func(fact state.Fact) { s.Bookings.Apply(st.Now, fact) }
	for _, name := range []string{"ann", "bob", "lim"} {
		s.Quota.Apply(state.TenantSet{Tenant: work.Tenant{Name: name}})
	}
	guarantees := filter.NewGuarantees(s)
	return fixture{NewPolicy(st, s, guarantees, filter.NewPlacer(s, guarantees), nil), t}
}

func newTwoKindsFixture(t *testing.T) fixture {
	return newFixture(t, "T4", "T4", "H100-80GB", "H100-80GB")
}

func (f fixture) limitH100s(tenant string, gpus float64) {
	f.quota.Apply(state.TenantSet{Tenant: work.Tenant{Name: tenant, LimitModels: map[string]float64{"H100": gpus}}})
}

func (f fixture) request(tenant string, gpus int, in time.Duration) Book {
	return Book{Tenant: tenant, Pool: "p", GPUs: gpus, From: f.Now.Add(in), Duration: time.Hour}
}

func (f fixture) grants(ev Book) work.Booking {
	f.t.Helper()
	if err := f.Book(ev); err != nil {
		f.t.Fatal(err)
	}
	return f.bookings.Get(uint64(f.Out.Task)).Booking
}

func (f fixture) refuses(book func(Book) error, ev Book, want string) {
	f.t.Helper()
	f.Out = state.Output{}
	if err := book(ev); err == nil || !strings.Contains(err.Error(), want) || len(f.Out.Facts) > 0 {
		f.t.Fatalf("got %v and %d facts, want only a refusal with %q", err, len(f.Out.Facts), want)
	}
}

func TestBookingHasGPUsOfOneKind(t *testing.T) {
	f := newFixture(t, "T4", "H100-80GB", "H100-80GB")
	f.refuses(f.Book, f.request("ann", 3, 0), "only 2 are available")
}

func TestPlainBookingGetsTheDefaultKind(t *testing.T) {
	f := newTwoKindsFixture(t)
	f.pools.ByName["p"].DefaultKind = "H100"
	f.limitH100s("lim", 1)
	bob := f.grants(f.request("bob", 2, 48*time.Hour))
	f.refuses(f.Book, f.request("ann", 1, 48*time.Hour), "only 0 are available")
	lim := f.grants(f.request("lim", 2, 48*time.Hour))
	if bob.Kind != "H100-80GB" || lim.Kind != "T4" {
		t.Errorf("Bob has %s, and Lim, whose quota is too small for the default, has %s", bob.Kind, lim.Kind)
	}
}

func TestBookingsAddUpWithinAKindLimit(t *testing.T) {
	f := newTwoKindsFixture(t)
	f.limitH100s("bob", 1)
	ev := f.request("bob", 2, 48*time.Hour)
	ev.Kind = "H100"
	f.refuses(f.Book, ev, "a quota limit of 1 H100 GPUs, and would have 2 booked")
	ev.GPUs = 1
	f.grants(ev)
	f.refuses(f.Book, ev, "a quota limit of 1 H100 GPUs, and would have 2 booked")
	ev.From = ev.From.Add(ev.Duration)
	f.grants(ev)
}

func TestBookingsOneAfterAnotherDoNotAddUp(t *testing.T) {
	f := newTwoKindsFixture(t)
	f.limitH100s("bob", 2)
	first, second, long := f.request("bob", 1, 48*time.Hour), f.request("bob", 1, 50*time.Hour), f.request("bob", 1, 48*time.Hour)
	long.Duration = 3 * time.Hour
	for _, ev := range []Book{first, second, long} {
		ev.Kind = "H100"
		if err := f.Book(ev); err != nil {
			t.Errorf("Bob never has more than two at a time: %v", err)
		}
	}
}

func TestMaintenanceDoesNotTakeAColleaguesBooking(t *testing.T) {
	f := newTwoKindsFixture(t)
	maintenance := func(in time.Duration) Book {
		return Book{Tenant: "lim", Pool: "p", From: f.Now.Add(in), Duration: 4 * time.Hour, Operator: true}
	}
	f.grants(f.request("bob", 1, 5*time.Hour))
	f.refuses(f.BookAll, maintenance(3*time.Hour), "gpupool book remove 1")
	if err := f.BookAll(maintenance(6 * time.Hour)); err != nil {
		t.Error(err)
	}
}
