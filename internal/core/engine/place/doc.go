// Package place says which GPUs a task may have now, given quotas, bookings, the models' floor, the claims of parked
// tasks, and the reservations that it may backfill. It emits no fact. A choice costs a few calls of placement.Find.
package place
