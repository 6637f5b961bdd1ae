package endpoint

import "testing"

// A standby server's endpoint does not run, but its metrics are still scraped.
func TestStatusesOnStandby(t *testing.T) {
	e := New(Options{})
	e.catalogue.Store(newCatalogue([]Model{{}}))
	if all, switches := e.Statuses(); len(all) != 0 || switches != 0 {
		t.Errorf("got %v and %d switches from an endpoint that is not running", all, switches)
	}
}
