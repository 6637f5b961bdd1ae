package assess

import (
	"cmp"
	"math"
	"slices"
)

// maxListedHolders limits the length of Result.LongestIdle.
const maxListedHolders = 10

// addHolders attributes idle time to namespaces, and lists the GPU holders (pods or jobs) that were idle longest.
// It reads each device's spans: the ranges of time steps in which its pod and state are constant.
func (res *Result) addHolders() {
	r := res.history
	byNamespace := map[string]*Namespace{}
	longest := map[int32]span{} // each pod's longest idle span
	for _, d := range r.devices {
		gpuFraction := r.weight(d) // less than 1 for a MIG slice
		for _, s := range d.spans {
			if s.pod < 0 { // The device was unallocated.
				continue
			}
			name := r.pods[s.pod].namespace
			n := byNamespace[name]
			if n == nil {
				n = &Namespace{Name: name}
				byNamespace[name] = n
			}
			h := gpuFraction * r.hours(s.steps())
			n.Allocated += h
			switch s.state {
			case heldUnmeasured:
				n.Unknown += h
			case idle:
				n.Idle += h
				n.longestIdleSteps = max(n.longestIdleSteps, s.steps())
				if s.steps() > longest[s.pod].steps() {
					longest[s.pod] = s
				}
			}
		}
	}
	res.Namespaces = []Namespace{}
	res.LongestIdle = []Holder{}
	for _, n := range byNamespace { // map order is irrelevant: sorted below
		if n.longestIdleSteps > 0 {
			n.LongestIdle = formatDuration(r.duration(n.longestIdleSteps))
		}
		res.Namespaces = append(res.Namespaces, *n)
	}
	slices.SortFunc(res.Namespaces, func(a, b Namespace) int { return cmp.Or(cmp.Compare(b.Idle, a.Idle), cmp.Compare(a.Name, b.Name)) })
	for _, s := range longest { // map order is irrelevant: sorted below
		p, steps := r.pods[s.pod], s.steps()
		res.LongestIdle = append(res.LongestIdle, Holder{
			Namespace: p.namespace,
			Pod:       p.name,
			GPUs:      len(p.devices),
			MemoryMiB: int64(math.Round(p.use.memMiB)),
			Since:     r.at(int(s.from)).UTC(),
			IdleFor:   formatDuration(r.duration(steps)),
			steps:     steps,
		})
	}
	slices.SortFunc(res.LongestIdle, func(a, b Holder) int {
		return cmp.Or(cmp.Compare(b.steps, a.steps), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Pod, b.Pod))
	})
	res.LongestIdle = res.LongestIdle[:min(maxListedHolders, len(res.LongestIdle))]
}
