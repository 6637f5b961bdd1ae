package layout

import "math"

// kind is the models of one class whose sizes and rates are alike. A mean over all requests would hide quiet or large
// models behind busy or small ones, so the goals apply to each kind too.
type kind struct {
	rate, late float64 // requests a second: all, and those that the last prediction expects to miss an SLO
}

// sortIntoKinds groups the models by class, by quarters of a GPU, and by powers of ten of their rates.
func (p *planner) sortIntoKinds() {
	indexes := map[[3]int]int{}
	for i := range p.Models {
		m := &p.Models[i]
		key := [3]int{m.Class, int(4 * m.Base), int(math.Floor(math.Log10(max(m.Rate, quietRate))))}
		k, known := indexes[key]
		if !known {
			k, indexes[key], p.kinds = len(p.kinds), len(p.kinds), append(p.kinds, kind{})
		}
		p.kinds[k].rate += m.Rate
		p.kindOf = append(p.kindOf, k)
	}
}

// worstKindMisses is the largest share of a kind's requests that miss an SLO, beyond a few an hour.
func (p *planner) worstKindMisses() (worst float64) {
	for _, k := range p.kinds {
		if excess := k.late - toleratedPerHour/3600.0; excess > 0 {
			worst = max(worst, excess/k.rate)
		}
	}
	return worst
}
