package storm

import "slices"

// shrinkTries limits the reruns spent on shrinking one history.
const shrinkTries = 1500

// shrink minimises a failing plan by delta debugging. It removes ever smaller runs of steps as long as the same
// kind of violation occurs.
func shrink(p plan, kind string) plan {
	tries := 0
	stillFails := func(steps []step) bool {
		tries++
		q := p
		q.steps = steps
		return simulate(q, nil).kind == kind
	}
	for size := (len(p.steps) + 1) / 2; size > 0 && tries < shrinkTries; {
		removed := false
		for at := 0; at < len(p.steps) && tries < shrinkTries; {
			end := min(at+size, len(p.steps))
			if rest := slices.Concat(p.steps[:at], p.steps[end:]); stillFails(rest) {
				p.steps = rest
				removed = true
				continue
			}
			at = end
		}
		// Retry the same size after a removal, which may have made other steps removable.
		if !removed || size > len(p.steps) {
			size = min(size/2, (len(p.steps)+1)/2)
		}
	}
	return p
}
