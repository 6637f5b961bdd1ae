package serving

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// partition divides the traffic into n parts of the same length, for deployments that share nothing. partOf gives the part
// of a base model, which its LoRA adapters follow.
func (t *Traffic) partition(n int, partOf func(base int) int) []*Traffic {
	parts, index := make([]*Traffic, n), make([]int, len(t.Models))
	for i := range parts {
		parts[i] = &Traffic{From: t.From, Until: t.Until, Timeout: t.Timeout, MaxContext: t.MaxContext, FollowUpsUntil: t.From + t.Length()}
	}
	for i, m := range t.Models {
		part := parts[partOf(t.base(i))]
		index[i], part.Models = len(part.Models), append(part.Models, m)
	}
	for i := range t.Models {
		part := parts[partOf(t.base(i))]
		part.Base = append(part.Base, index[t.base(i)])
	}
	for _, r := range t.Requests {
		part := parts[partOf(t.base(r.Model))]
		part.Requests = append(part.Requests, renumbered(r, index))
	}
	return parts
}

// renumbered copies a request and its follow-ups, with new indices for their models.
func renumbered(first workload.LLMRequest, index []int) workload.LLMRequest {
	first.Model = index[first.Model]
	if first.Next != nil {
		first.Next = new(renumbered(*first.Next, index))
	}
	return first
}

// combine returns what the clients of several separate runs saw together.
func combine(parts ...Score) Score {
	all := newScoreboard()
	for _, part := range parts {
		if part.board != nil { // Otherwise its engines did not fit.
			all.add(part.board)
		}
	}
	s := all.score()
	for _, part := range parts {
		s.Overcommits += part.Overcommits
		s.StartsPerHour += part.StartsPerHour
		s.HostMiB, s.EndedEarly = max(s.HostMiB, part.HostMiB), s.EndedEarly || part.EndedEarly
	}
	return s
}

func (b *scoreboard) add(x *scoreboard) {
	b.ttfts = append(b.ttfts, x.ttfts...)
	b.gaps = append(b.gaps, make([]int, max(len(x.gaps)-len(b.gaps), 0))...)
	for ms, n := range x.gaps {
		b.gaps[ms] += n
	}
	b.windows = append(b.windows, make([]window, max(len(x.windows)-len(b.windows), 0))...)
	for i, w := range x.windows {
		b.windows[i] = window{b.windows[i].sum + w.sum, b.windows[i].n + w.n}
	}
	for _, name := range slices.Sorted(maps.Keys(x.byModel)) {
		if b.byModel[name] == nil {
			b.byModel[name] = &slo.Tally{}
		}
		b.byModel[name].Merge(x.byModel[name])
	}
	for kind, n := range x.byKind { // map order is irrelevant: sums
		b.byKind[kind] = kindTally{b.byKind[kind].requests + n.requests, b.byKind[kind].good + n.good}
	}
	b.sloTally.Merge(&x.sloTally)
	b.gapCount, b.attainmentSum, b.recorded = b.gapCount+x.gapCount, b.attainmentSum+x.attainmentSum, b.recorded+x.recorded
	b.switches, b.failed, b.good = b.switches+x.switches, b.failed+x.failed, b.good+x.good
}
