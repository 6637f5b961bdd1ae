// Package state holds the engine's tasks, leases and pools, and the facts that change them. The policies of the other
// packages read it freely, and change it only by emitting facts through a Step. A fact costs a few map look-ups.
//
// Only the engine's own packages may import it. The exported fields of Task, Lease, Part and Pool are written to
// snapshots unless they have the tag json:"-".
package state
