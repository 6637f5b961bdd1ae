package layout

import (
	"math"
	"slices"
)

// The search changes the number of workers of one class at a time, by what each GPU gains or loses.

// Arguments of grow.
const (
	anyClass     = false
	helpfulClass = true // only classes that are not full, and only while they clearly help
)

// stepDivisor makes a step a part of the class's workers, so that a cluster takes few more steps than a server.
const stepDivisor = 16

func (p *planner) cost(l Layout) float64 {
	if p.countsSlowdown {
		return l.Misses + l.slowdown
	}
	return l.Misses
}

// tolerance relaxes the goals for rented GPUs under a light load, where a GPU would save only a few requests an hour.
func (p *planner) tolerance() float64 {
	if !p.Autoscaled {
		return 0
	}
	return min(toleratedPerHour/(3600*p.rate), safeMisses)
}

// complete adds a worker for each class whose models have none to run on, and get none for wider models.
func (p *planner) complete(w Workers) Workers {
	for c, class := range p.Classes {
		if p.maxWorkers[c] > 0 && w[c] == 0 && !slices.ContainsFunc(class.RunsOn, func(wider int) bool { return w[wider]+p.maxWorkers[wider] > 0 }) {
			w = w.plus(c, 1)
		}
	}
	return w
}

// smallest searches from no workers, so the present ones do not matter.
func (p *planner) smallest(goal float64) Layout {
	return p.trim(p.grow(p.predict(p.complete(make(Workers, len(p.Classes)))), goal, anyClass), goal, make(Workers, len(p.Classes)))
}

// grow adds workers until a goal is met. If it cannot be, grow returns the last layout that was a clear gain.
func (p *planner) grow(l Layout, goal float64, onlyHelpful bool) Layout {
	best := l
	for !l.Fits || p.cost(l) > goal {
		next, mostGain := l, math.Inf(-1)
		for c, class := range p.Classes {
			n := min(1+l.Workers[c]/stepDivisor, p.maxWorkers[c]-l.Workers[c])
			n = int(min(float64(n), (p.maxGPUs-l.GPUs)/class.GPUs))
			if n <= 0 || onlyHelpful && class.Full {
				continue
			}
			x := p.predict(l.Workers.plus(c, n))
			if gain := (p.cost(l) - max(p.cost(x), goal/2)) / (x.GPUs - l.GPUs); gain > mostGain {
				next, mostGain = x, gain
			}
		}
		if next.GPUs == l.GPUs || onlyHelpful && next.GPUs > 2*best.GPUs+1 && p.cost(next) >= p.cost(l) {
			return best
		}
		l = next
		if p.cost(l) < p.cost(best)-min(clearGain*p.cost(best), neededMisses) {
			best = l
		}
	}
	return l
}

// trim removes workers for as long as a goal is met, and those that make no difference. No class falls below least.
func (p *planner) trim(l Layout, goal float64, least Workers) Layout {
	goal = max(goal, l.Misses)
	for coarse := 1; ; {
		next, leastLoss := l, math.Inf(1)
		for c, n := range l.Workers {
			if n <= least[c] {
				continue
			}
			x := p.predict(l.Workers.plus(c, -1-coarse*n/stepDivisor))
			if loss := (x.Misses - l.Misses) / (l.GPUs - x.GPUs); x.Fits && x.Misses <= goal && loss < leastLoss {
				next, leastLoss = x, loss
			}
		}
		switch {
		case next.GPUs < l.GPUs:
			l = next
		case coarse == 1 && slices.ContainsFunc(l.Workers, func(n int) bool { return n >= stepDivisor }):
			coarse = 0
		default:
			return l
		}
	}
}

// shrink gives back the workers that are not needed. It changes to other widths only if that saves many GPUs.
func (p *planner) shrink(l Layout) Layout {
	goal := ampleMisses + p.tolerance()
	if len(p.Classes) == 1 || !p.Autoscaled {
		return p.trim(l, goal, make(Workers, len(p.Classes)))
	}
	// While wide workers abound, narrow ones look useless. If those went first, their models would keep the wide ones held.
	smallest := p.smallest(goal)
	l = p.trim(l, goal, smallest.Workers)
	if smallest.Fits && smallest.GPUs < l.GPUs*(1-clearGain) {
		return smallest
	}
	return l
}

// withSubstitutes adds workers of other classes if the pool cannot grant those that are wanted.
func (p *planner) withSubstitutes(wanted Workers, present Layout) Workers {
	for c, class := range p.Classes {
		if class.Full && wanted[c] > present.Workers[c] && present.Fits {
			return union(wanted, p.grow(present, safeMisses, helpfulClass).Workers)
		}
	}
	return wanted
}

// widen returns a full class that would serve clearly better with the GPUs of narrower workers, or -1.
func (p *planner) widen(present Layout) int {
	for wide, class := range p.Classes {
		traded, missing := present.Workers.plus(wide, 1), class.Width
		for c, narrow := range p.Classes {
			for missing > 0 && traded[c] > 0 && slices.Contains(narrow.RunsOn, wide) {
				traded[c]--
				missing -= narrow.Width
			}
		}
		if class.Full && missing <= 0 && traded[wide] <= p.maxWorkers[wide] {
			if x := p.predict(traded); x.Fits && present.Harms(x) {
				return wide
			}
		}
	}
	return -1
}
