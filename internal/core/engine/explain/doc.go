// Package explain says why a task waits, until when, and what would start it. It emits no fact, and a view costs a walk
// over the queue and the leases that it describes.
package explain
