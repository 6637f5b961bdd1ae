package storm

import "slices"

// shrinkTries bounds how often a history is played again to make it shorter.
const shrinkTries = 1500

// shrink returns the shortest history that it can find in which the same kind of thing goes
// wrong: steps are left out, many at a time, then fewer, then one by one (delta debugging).
// Each step has a seed of its own, so what is left does what it did.
func shrink(p plan, kind string) plan {
	tries := 0
	still := func(steps []step) bool {
		tries++
		q := p
		q.steps = steps
		return play(q, nil).kind == kind
	}
	for size := (len(p.steps) + 1) / 2; size > 0 && tries < shrinkTries; {
		cut := false
		for at := 0; at < len(p.steps) && tries < shrinkTries; {
			end := min(at+size, len(p.steps))
			if rest := slices.Concat(p.steps[:at], p.steps[end:]); still(rest) {
				p.steps, cut = rest, true
				continue
			}
			at = end
		}
		// After a cut the same size is tried again, because what is left may have needed what was cut.
		if !cut || size > len(p.steps) {
			size = min(size/2, (len(p.steps)+1)/2)
		}
	}
	return p
}
