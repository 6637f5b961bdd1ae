package serving

// Policy simulates serving traffic on a given number of GPUs.
type Policy func(*Traffic, int, ClusterConfig, Objectives) Score

// Search finds the fewest GPUs, at least minGPUs, on which a run completes and satisfies meetsGoal. If no number does,
// it returns Traffic.ReplicaGPUs and the score on that many.
type Search func(guess, minGPUs int, meetsGoal func(Score) bool) (int, Score)

// NewSearch returns a Search for a policy, which caches its runs across calls.
func NewSearch(p Policy, t *Traffic, c ClusterConfig, objectives Objectives) Search {
	cache := map[int]Score{}
	return func(guess, minGPUs int, meetsGoal func(Score) bool) (int, Score) {
		try := func(n int) bool {
			if _, ok := cache[n]; !ok {
				cache[n] = p(t, n, c, objectives)
			}
			return !cache[n].EndedEarly && meetsGoal(cache[n])
		}
		n := FewestGPUs(guess, minGPUs, t.ReplicaGPUs(), try)
		try(n) // FewestGPUs may return the maximum without running it.
		return n, cache[n]
	}
}

// ReplicaGPUs returns the GPUs of all replicas that the models may have, without sharing. An adapter counts as a model.
// It is the count of dedicated GPUs only for Baselines.SizedTraffic, or if no model may have several replicas.
func (t *Traffic) ReplicaGPUs() (n int) {
	for _, m := range t.Models {
		n += m.devices() * max(m.MaxReplicas, 1)
	}
	return n
}

// FewestGPUs finds the smallest number in [minGPUs, maxGPUs] that try accepts, by exponential search from guess and
// then bisection. It returns maxGPUs, without trying it, if no smaller number is accepted.
func FewestGPUs(guess, minGPUs, maxGPUs int, try func(int) bool) int {
	low, high := minGPUs-1, maxGPUs // invariant: low is too few, and high is enough
	for step, n := 1, guess; high-low > 1; step *= 2 {
		n = min(max(n, low+1), high-1)
		if try(n) {
			high = n
		} else {
			low = n
		}
		switch {
		case low < minGPUs: // Every try so far was enough, so keep stepping down.
			n = high - step
		case high == maxGPUs: // No try so far was enough, so keep stepping up.
			n = low + step
		default:
			n = (low + high) / 2
		}
	}
	return high
}
