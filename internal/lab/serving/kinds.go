package serving

import "time"

// The requests a second from which a model no longer counts as quiet, and from which it counts as busy. A chat model
// then has requests about a quarter of the time, and several at all times.
const (
	mediumRate = 0.1
	busyRate   = 2
)

// judgedRequests is the fewest requests of a kind to which Objectives.KindGoal applies. With fewer, chance decides.
const judgedRequests = 100

// modelKind is the models of one name, and so of one size, that have a similar load.
type modelKind struct{ name, load string }

// kindTally counts a kind's requests after the warm-up.
type kindTally struct{ requests, good int }

// requestsAfter counts each model's requests from some time of the traffic on. For closed-loop clients it is an upper
// bound, since they send fewer to a slow server.
func (t *Traffic) requestsAfter(warmUp time.Duration) []int {
	counts := make([]int, len(t.Models))
	for i := range t.Requests {
		first := &t.Requests[i]
		if first.At >= t.From+warmUp {
			counts[first.Model]++
		}
		for r := first.Next; r != nil; r = r.Next {
			counts[r.Model]++
		}
	}
	return counts
}

// kindOf returns the kind of a model that has so many requests in a period.
func kindOf(m *Model, requests int, period time.Duration) modelKind {
	switch rate := float64(requests) / period.Seconds(); {
	case rate >= busyRate:
		return modelKind{m.Name, "busy"}
	case rate >= mediumRate:
		return modelKind{m.Name, "medium"}
	}
	return modelKind{m.Name, "quiet"}
}

// countForKind counts a request after the warm-up, and notes if its kind can no longer reach Objectives.KindGoal.
func (sim *simulation) countForKind(model int, good bool) {
	kind := sim.kinds[model]
	n := sim.byKind[kind]
	n.requests++
	if good {
		n.good++
	}
	sim.byKind[kind] = n
	if all := sim.scoredOfKind[kind]; !good && all >= judgedRequests {
		sim.missedKindGoal = sim.missedKindGoal || float64(all-(n.requests-n.good)) < sim.objectives.KindGoal*float64(all)
	}
}

// worstKind returns the kind with the lowest share of good requests, and that share.
func worstKind(all map[modelKind]kindTally) (name string, good float64) {
	for kind, n := range all { // map order is irrelevant: a minimum, with ties broken by name
		share, label := float64(n.good)/float64(n.requests), kind.load+" "+kind.name
		if name == "" || share < good || share == good && label < name {
			name, good = label, share
		}
	}
	return name, good
}
