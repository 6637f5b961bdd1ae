package work

import "slices"

// Enforcement is how strongly a lease is isolated from others on its GPUs.
type Enforcement string

// The kinds of enforcement.
const (
	EnforcedExclusive Enforcement = "exclusive"     // whole GPUs, not shared
	EnforcedHard      Enforcement = "hard"          // MIG: the hardware isolates compute, memory and faults
	EnforcedMemory    Enforcement = "memory-capped" // MPS: memory and threads are capped, but a fault affects all clients
	EnforcedSoft      Enforcement = "soft"          // time-slicing: no limit is enforced
)

// Enforcements lists the kinds of enforcement, strongest first.
func Enforcements() []Enforcement {
	return []Enforcement{EnforcedExclusive, EnforcedHard, EnforcedMemory, EnforcedSoft}
}

// Weaker returns the weaker of two enforcements. It ignores the empty value, which a lease without GPUs has.
func Weaker(a, b Enforcement) Enforcement {
	if slices.Index(Enforcements(), a) > slices.Index(Enforcements(), b) {
		return a
	}
	return b
}
