// Package engine is the deterministic core of the scheduler. Step takes the time and an event, and returns facts (state
// changes, to be written to the journal) and commands for sites (the backends that allocate GPUs and run processes). It
// has no clock, goroutine, lock, I/O or randomness, so the server and the simulator run the same code, and the same
// events always produce the same facts.
//
// Only facts change durable state, so recovery is a snapshot plus the later facts, and no decision
// is made twice. A Step costs a few map look-ups plus placement.Find for each task that it tries;
// it does not grow with the number of GPUs. Explain, Check and Snapshot walk what they describe.
//
// This package routes events to policies and facts to stores, answers queries, and checks the invariants. The work is
// done in these packages, each of which imports only some of those before it (ADR 22):
//
//   - state: tasks, leases and pools, which only facts change.
//   - filter: which GPUs a task may have now.
//   - lease: starting and stopping what a task holds, and the sites' reports of that and of the hardware.
//   - preempt: who must make room for a task, and how.
//   - explain: why a task waits, until when, and what would start it.
//   - idle: parking and resizing tasks by their use of their GPUs.
//   - cycle: the scheduling cycle, and the reservation for the first task.
//   - book: GPUs that are promised for a later time.
//   - control: the requests of users and admins.
//
// Callers import none of them: aliases.go has the types that they need. The tests that need a whole engine are
// here, and their prefixes name their subjects.
package engine
