package serving

import (
	"cmp"
	"slices"
	"time"
)

// Baselines are what a competent user would do without gpupool. That user knows the load, and gives each alternative the
// fewest GPUs on which it reaches a goal and fails no request. All pay gpupool's costs, on the same simulated engines.
//
// A model's --copies is only an upper limit to them: see SizedTraffic. README.md says which features they have.
type Baselines struct {
	traffic    *Traffic // with the replicas that the load needs
	costs      ClusterConfig
	objectives Objectives
	alone      []*aloneModel // by model; nil for a LoRA adapter
}

// aloneModel is one model, with its LoRA adapters, on GPUs of its own.
type aloneModel struct {
	traffic *Traffic
	model   *Model // in traffic
	score   *Score // with model.MaxReplicas; nil until it has been simulated
}

// NewBaselines sizes each model to its load. The goal is o.GoodputGoal, or else GoodputGoal.
func NewBaselines(t *Traffic, c ClusterConfig, o Objectives) *Baselines {
	o.AttainmentGoal, o.GoodputGoal = 0, cmp.Or(o.GoodputGoal, GoodputGoal)
	b := &Baselines{traffic: new(*t), costs: c, objectives: o, alone: make([]*aloneModel, len(t.Models))}
	b.traffic.Models = slices.Clone(t.Models)
	for i, part := range b.traffic.partition(len(t.Models), func(base int) int { return base }) {
		if len(part.Models) > 0 {
			b.alone[i] = &aloneModel{traffic: part, model: &part.Models[part.base(0)]}
			b.sizeToLoad(b.alone[i])
			b.traffic.Models[i].MaxReplicas = b.alone[i].model.MaxReplicas
		}
	}
	return b
}

// sizeToLoad lowers a model's limit of replicas to the fewest that reach the goal. If no number does, as with prompts
// that are too long for the TTFT limit, it takes the fewest that do about as well as the limit.
func (b *Baselines) sizeToLoad(m *aloneModel) {
	const aboutAsWell = 0.01
	least, limit := max(m.model.MinReplicas, 1), max(m.model.MaxReplicas, 1)
	m.model.MaxReplicas = min(least, limit)
	if least >= limit || len(m.traffic.Requests) == 0 {
		return
	}
	fewest := func(o Objectives) int {
		return FewestGPUs(least, least, limit, func(replicas int) bool {
			s := b.runAlone(m, replicas, o)
			if o.servedBy(s) {
				m.score = &s
			}
			return o.servedBy(s)
		})
	}
	n := fewest(b.objectives)
	if n == limit {
		m.score = new(b.runAlone(m, limit, b.objectives.inFull()))
		if o := b.objectives; !o.servedBy(*m.score) {
			o.GoodputGoal, o.KindGoal = m.score.ClientSLO.Good*(1-aboutAsWell), 0
			n = fewest(o)
		}
	}
	m.model.MaxReplicas = n
}

func (b *Baselines) runAlone(m *aloneModel, replicas int, o Objectives) Score {
	c := b.costs
	c.HostGPUs, m.model.MaxReplicas = m.model.devices(), replicas // Then no replica lacks adjacent GPUs.
	return Static(m.traffic, replicas*m.model.devices(), c, o)
}

// servedBy reports whether a run reached GoodputGoal, without a failed request and within its memory.
func (o Objectives) servedBy(s Score) bool {
	return !s.EndedEarly && s.Failed+s.Overcommits == 0 && s.ClientSLO.Good >= o.GoodputGoal
}

// inFull returns the objectives of a run that does not end early.
func (o Objectives) inFull() Objectives {
	o.AttainmentGoal, o.GoodputGoal, o.KindGoal = 0, 0, 0
	return o
}

// SizedTraffic returns the traffic with each MaxReplicas lowered to what the load needs.
func (b *Baselines) SizedTraffic() *Traffic { return b.traffic }

// WithAmpleReplicas returns the traffic for a baseline on a given number of GPUs. More replicas cost it nothing there,
// so its models get those with which hardly any request is late.
func WithAmpleReplicas(t *Traffic, c ClusterConfig, o Objectives) *Traffic {
	o.GoodputGoal = 0.995
	return NewBaselines(t, c, o).SizedTraffic()
}

// Dedicated gives each replica that the load needs GPUs of its own.
func (b *Baselines) Dedicated() Score {
	return b.dedicated(func(int) bool { return true })
}

func (b *Baselines) dedicated(selected func(model int) bool) Score {
	var parts []Score
	gpus := 0
	for i, m := range b.alone {
		if m == nil || !selected(i) {
			continue
		}
		gpus += m.model.MaxReplicas * m.model.devices()
		if m.score == nil && len(m.traffic.Requests) > 0 {
			m.score = new(b.runAlone(m, m.model.MaxReplicas, b.objectives.inFull()))
		}
		if m.score != nil {
			parts = append(parts, *m.score)
		}
	}
	return b.costs.holding(gpus, combine(parts...))
}

// holding returns the score of a deployment that always holds the same GPUs, on full nodes.
func (c ClusterConfig) holding(gpus int, s Score) Score {
	s.PeakGPUs, s.MeanGPUs, s.MeanHosts = gpus, float64(gpus), float64((gpus+c.hostGPUs()-1)/c.hostGPUs())
	return s
}

// StaticPacking keeps those replicas awake on the fewest GPUs, which they share.
func (b *Baselines) StaticPacking() Score { return b.onFewestGPUs(b.traffic, false /* allowSwap */) }

// onFewestGPUs searches upwards from the fewest GPUs that hold the engines, since a run that fails ends early. If no
// number reaches the goal, each replica gets GPUs of its own.
func (b *Baselines) onFewestGPUs(t *Traffic, allowSwap bool) Score {
	narrowest := slices.MinFunc(t.Models, func(x, y Model) int { return x.devices() - y.devices() })
	step := narrowest.devices()
	most := (t.ReplicaGPUs() + step - 1) / step
	smallest := newLRU(t, b.costs, 1, allowSwap)
	least := FewestGPUs(1, 1, most, func(n int) bool { return smallest.placeSomehow(n*step, allowSwap) })
	var best *Score
	n := FewestGPUs(least, least, most, func(n int) bool {
		s := runFixedPlacement(t, n*step, b.costs, b.objectives, allowSwap)
		if b.objectives.servedBy(s) {
			best = &s
		}
		return b.objectives.servedBy(s)
	})
	if best == nil {
		best = new(runFixedPlacement(t, n*step, b.costs, b.objectives.inFull(), allowSwap))
	}
	return b.costs.holding(n*step, *best)
}

// SplitByHand gives the busy models dedicated replicas, and swaps the others by LRU. It tries two meanings of busy, and
// the others together or apart by their width, and some of them in a packedLayout. It returns the split with the fewest GPUs.
func (b *Baselines) SplitByHand() Score {
	const neverIdleLoad = 1 // requests in flight
	loads := b.traffic.meanInFlight()
	var tried [][]int
	var splits []Score
	for _, busyLoad := range []float64{hotLoad, neverIdleLoad} {
		for _, byWidth := range []bool{false, true} {
			groups := b.groups(loads, busyLoad, byWidth)
			if !slices.ContainsFunc(tried, func(x []int) bool { return slices.Equal(x, groups) }) {
				tried, splits = append(tried, groups), append(splits, b.split(groups))
			}
		}
	}
	return slices.MinFunc(splits, func(x, y Score) int {
		return cmp.Or(x.PeakGPUs-y.PeakGPUs, cmp.Compare(y.ClientSLO.Good, x.ClientSLO.Good))
	})
}

// groups numbers each model's group. Group 0 has the busy models.
func (b *Baselines) groups(loads []float64, busyLoad float64, byWidth bool) []int {
	groups := make([]int, len(loads))
	var widths []int
	for i, m := range b.traffic.Models {
		if loads[i] >= busyLoad || m.MaxReplicas > 1 {
			continue
		}
		width := 0
		if byWidth {
			width = m.devices()
		}
		if !slices.Contains(widths, width) {
			widths = append(widths, width)
		}
		groups[i] = 1 + slices.Index(widths, width)
	}
	return groups
}

func (b *Baselines) split(groups []int) Score {
	parts := []Score{b.dedicated(func(model int) bool { return groups[model] == 0 })}
	gpus := parts[0].PeakGPUs
	for _, t := range b.traffic.partition(1+slices.Max(groups), func(base int) int { return groups[base] })[1:] {
		if len(t.Requests) > 0 {
			parts = append(parts, b.packTighter(t, b.onFewestGPUs(t, true /* allowSwap */)))
			gpus += parts[len(parts)-1].PeakGPUs
		}
	}
	return b.costs.holding(gpus, combine(parts...))
}

// PerModelAutoscaler runs one deployment for each model, which scales to zero by KubeAI's rule. It tries KubeAI's
// defaults and then ever more generous settings, and returns the first that reach the goal, or else the last.
func (b *Baselines) PerModelAutoscaler() (s Score) {
	settings := []scalingRule{{100, 30 * time.Second}, {50, 30 * time.Second}, {50, 30 * time.Minute}, {25, 30 * time.Minute}, {25, 4 * time.Hour}}
	for i, rule := range settings {
		o := b.objectives
		if i == len(settings)-1 {
			o = o.inFull()
		}
		if s = runPerModel(b.traffic, b.costs, o, rule); b.objectives.servedBy(s) {
			break
		}
	}
	return s
}
