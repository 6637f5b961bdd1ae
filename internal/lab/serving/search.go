package serving

// Policy simulates serving traffic on a given number of GPUs.
type Policy func(*Traffic, int, Costs, Objectives) Score

// Search finds the fewest GPUs, no fewer than least, on which a run completes and satisfies enough. If none
// suffice, it returns Traffic.DedicatedGPUs and their score.
type Search func(guess, least int, enough func(Score) bool) (int, Score)

// SearchOf returns a Search for a policy, which caches its runs across calls.
func SearchOf(p Policy, t *Traffic, c Costs, aim Objectives) Search {
	known := map[int]Score{}
	return func(guess, least int, enough func(Score) bool) (int, Score) {
		try := func(n int) bool {
			if _, ok := known[n]; !ok {
				known[n] = p(t, n, c, aim)
			}
			return !known[n].Stopped && enough(known[n])
		}
		n := FewestGPUs(guess, least, t.DedicatedGPUs(), try)
		try(n)
		return n, known[n]
	}
}

// DedicatedGPUs returns the GPUs needed without sharing. An adapter counts as a model.
func (t *Traffic) DedicatedGPUs() (n int) {
	for _, m := range t.Models {
		n += m.devices() * max(m.Copies, 1)
	}
	return n
}

// FewestGPUs finds the smallest number in [least, most] that try accepts, by exponential search from guess and
// then bisection. It returns most, without trying it, if no smaller number is accepted.
func FewestGPUs(guess, least, most int, try func(int) bool) int {
	low, high := least-1, most // too few, and enough
	for step, n := 1, guess; high-low > 1; step *= 2 {
		n = min(max(n, low+1), high-1)
		if try(n) {
			high = n
		} else {
			low = n
		}
		switch {
		case low < least:
			n = high - step
		case high == most:
			n = low + step
		default:
			n = (low + high) / 2
		}
	}
	return high
}
