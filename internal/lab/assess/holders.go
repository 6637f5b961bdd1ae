package assess

import (
	"cmp"
	"math"
	"slices"
)

// maxListedHolders limits Result.Longest.
const maxListedHolders = 10

// addHolders attributes idle time to namespaces, and lists the pods that were idle longest.
func (x *Result) addHolders() {
	r := x.record
	byNamespace := map[string]*Namespace{}
	longest := map[int32]span{} // each pod's longest idle span
	for _, d := range r.devices {
		w := r.weight(d)
		for _, s := range d.spans {
			if s.pod < 0 {
				continue
			}
			name := r.pods[s.pod].namespace
			n := byNamespace[name]
			if n == nil {
				n = &Namespace{Name: name}
				byNamespace[name] = n
			}
			h := w * r.hours(s.steps())
			n.Held += h
			switch s.state {
			case heldUnmeasured:
				n.Unknown += h
			case idle:
				n.Idle += h
				n.longest = max(n.longest, s.steps())
				if s.steps() > longest[s.pod].steps() {
					longest[s.pod] = s
				}
			}
		}
	}
	x.Namespaces = []Namespace{}
	x.Longest = []Holder{}
	for _, n := range byNamespace { // order: sorted below
		if n.longest > 0 {
			n.Longest = formatDuration(r.time(n.longest))
		}
		x.Namespaces = append(x.Namespaces, *n)
	}
	slices.SortFunc(x.Namespaces, func(a, b Namespace) int { return cmp.Or(cmp.Compare(b.Idle, a.Idle), cmp.Compare(a.Name, b.Name)) })
	for _, s := range longest { // order: sorted below
		p, steps := r.pods[s.pod], s.steps()
		x.Longest = append(x.Longest, Holder{
			Namespace: p.namespace,
			Pod:       p.name,
			GPUs:      len(p.devices),
			MemoryMiB: int64(math.Round(p.use.memMiB)),
			Since:     r.at(int(s.from)).UTC(),
			For:       formatDuration(r.time(steps)),
			steps:     steps,
		})
	}
	slices.SortFunc(x.Longest, func(a, b Holder) int {
		return cmp.Or(cmp.Compare(b.steps, a.steps), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Pod, b.Pod))
	})
	x.Longest = x.Longest[:min(maxListedHolders, len(x.Longest))]
}
