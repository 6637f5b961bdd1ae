// Package filter says which GPUs a task may have now, given quotas, bookings, the models' floor, the claims of parked
// tasks, and the reservations that it may backfill. It has package placement find the best fit among those, and emits
// no fact. A choice costs a few calls of placement.Find.
package filter
