package inventory

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Shift follows a step of the clock, which neither ends a quarantine nor counts as a host's absence.
func (inv *Inventory) Shift(by time.Duration) {
	for host, since := range inv.downSince { // map order is irrelevant: the hosts are independent
		inv.downSince[host] = since.Add(by)
	}
	for n, x := range inv.health { // map order is irrelevant: the GPUs are independent
		work.Shift(by, &x.QuarantinedUntil, &x.Since)
		inv.health[n] = x
	}
}
