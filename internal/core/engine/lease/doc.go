// Package lease starts, stops, parks and frees what a task holds. It also handles what sites report: the results of
// commands, the inventory, and GPUs that fail. A report about a part costs a few look-ups, and an inventory a walk over
// its hosts.
package lease
