// Package idle acts on how tasks use their GPUs: it parks idle tasks, ends their claims, resizes tasks, and renews
// external leases. A sample costs a few look-ups.
package idle
