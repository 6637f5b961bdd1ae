package assess

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// pool is the GPUs of one model: work is not moved to another.
type pool struct {
	name   string
	kind   *gpu.Model // nil = not one of the tables
	boards int
	host   int // GPUs of a host, of the most common kind
	held   []int32
	runs   []run
}

// run is what one holder had of a pool, from when it got its first GPU until it had none.
type run struct {
	pod     *pod         // nil = whoever used a GPU that nobody held
	profile *gpu.Profile // of the MIG instance that it had; nil = whole GPUs
	parts   []part
}

// part is steps in a row in which a run was the same.
type part struct {
	from, to int32
	gpus     int32
	state    state
}

// pools sorts what was recorded by model and by holder.
func (r *record) pools() []*pool {
	var list []*pool
	of := map[string]*pool{}
	hosts := map[*pool]map[string]int{}
	for _, b := range r.boards {
		b.kind = modelOf(r.models, b.model, b.memMiB)
		name := cmp.Or(b.model, "model not known")
		if b.kind != nil {
			name = b.kind.Key
		}
		p := of[name]
		if p == nil {
			p = &pool{name: name, kind: b.kind, held: make([]int32, r.n)}
			of[name], hosts[p] = p, map[string]int{}
			list = append(list, p)
		}
		b.pool = p
		p.boards++
		hosts[p][b.host]++
	}
	for _, p := range list {
		p.host = commonest(hosts[p])
	}
	r.runs()
	return list
}

// runs hands the spans of all devices to those who held them.
func (r *record) runs() {
	type holder struct {
		pool   *pool
		pod    int32
		device int // -1 = any
	}
	var order []holder
	spans := map[holder][]span{}
	boards := map[int][]span{} // by board: an instance holds its GPU
	for i, d := range r.devices {
		for _, s := range d.spans {
			if s.state == free || s.state == dark {
				continue
			}
			k := holder{r.boards[d.board].pool, s.pod, -1}
			if d.instance != "" || s.pod < 0 {
				k.device = i
			}
			if spans[k] == nil {
				order = append(order, k)
			}
			spans[k] = append(spans[k], s)
			boards[d.board] = append(boards[d.board], s)
		}
	}
	for b, all := range boards { // order: a sum
		for _, x := range timeline(all) {
			for at := x.from; at < x.to; at++ {
				r.boards[b].pool.held[at]++
			}
		}
	}
	for _, k := range order {
		x := run{}
		if k.pod >= 0 {
			x.pod = r.pods[k.pod]
		}
		if k.device >= 0 && k.pool.kind != nil {
			if p, ok := k.pool.kind.Profile(r.devices[k.device].profile); ok {
				x.profile = &p
			}
		}
		for _, part := range timeline(spans[k]) {
			if n := len(x.parts); n > 0 && x.parts[n-1].to < part.from { // it had none for a while
				k.pool.runs = append(k.pool.runs, x)
				x.parts = nil
			}
			x.parts = append(x.parts, part)
		}
		k.pool.runs = append(k.pool.runs, x)
	}
}

// mig reports whether the tables know how the GPUs are divided.
func (p *pool) mig() bool { return p.kind != nil && p.kind.HasMIG() }

// commonest is how many GPUs a host has, of the most common kind.
func commonest(hosts map[string]int) int {
	kinds := map[int]int{}
	for name, n := range hosts { // order: a count
		if name != "" {
			kinds[n]++
		}
	}
	best := 1
	for n, count := range kinds { // order: the larger of equals wins
		if count > kinds[best] || count == kinds[best] && n > best {
			best = n
		}
	}
	return best
}

// timeline adds up the spans of a holder, which may have several devices: it is idle
// when all of them are.
func timeline(spans []span) []part {
	type edge struct {
		at   int32
		by   int32
		what state
	}
	edges := make([]edge, 0, 2*len(spans))
	for _, s := range spans {
		edges = append(edges, edge{s.from, 1, s.state}, edge{s.to, -1, s.state})
	}
	slices.SortFunc(edges, func(a, b edge) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.by, b.by)) })
	var out []part
	var n [blind + 1]int32
	for i, e := range edges {
		n[e.what] += e.by
		if i+1 < len(edges) && edges[i+1].at == e.at {
			continue
		}
		all := n[idle] + n[busy] + n[blind] + n[stray]
		if i+1 == len(edges) || all == 0 {
			continue
		}
		x := part{e.at, edges[i+1].at, all, busy}
		switch {
		case n[busy]+n[stray] > 0:
		case n[blind] > 0:
			x.state = blind
		default:
			x.state = idle
		}
		if k := len(out); k > 0 && out[k-1].to == x.from && out[k-1].gpus == x.gpus && out[k-1].state == x.state {
			out[k-1].to = x.to
			continue
		}
		out = append(out, x)
	}
	return out
}

// short makes idle times that are shorter than what counts as idle busy.
func (r *record) short(least int) {
	for _, d := range r.devices {
		var out []span
		for _, s := range d.spans {
			if s.state == idle && int(s.to-s.from) < least {
				s.state = busy
			}
			out = joined(out, s)
		}
		d.spans = out
	}
}
