// Package preempt makes room for a queued task. Rights decide who may be preempted, and cost chooses among those; start
// with victims.go. A search walks the leases of the pool, so a task whose search has failed waits before the next.
package preempt
