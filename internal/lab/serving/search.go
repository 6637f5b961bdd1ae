package serving

// Policy serves traffic on so many GPUs.
type Policy func(*Traffic, int, Costs, Objectives) Score

// Search finds the fewest GPUs, and at least least, with which a run comes to its end and is good enough. If none
// suffice, it returns Traffic.DedicatedGPUs and their score.
type Search func(guess, least int, enough func(Score) bool) (int, Score)

// SearchOf returns the search for a policy. It runs each number of GPUs once, however often it is called.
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

// DedicatedGPUs is what the models need if each replica has GPUs of its own. An adapter counts as a model.
func (t *Traffic) DedicatedGPUs() (n int) {
	for _, m := range t.Models {
		n += m.devices() * max(m.Copies, 1)
	}
	return n
}

// FewestGPUs seeks the fewest that are good enough, by steps from a guess that get longer, and then by
// bisection. The most are the answer where no fewer are. They are not tried.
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
