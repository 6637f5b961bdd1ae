package layout

import "github.com/gpupool/gpupool/internal/models/cost"

// CacheShare divides a GPU between a new engine of the default size and its neighbours, keeping reservedMiB for engines
// that may come later. It returns the engine's footprint, and whether all can be awake together with the KV caches that
// they need.
//
// If all fit, the spare memory is divided in proportion to KV cache demand. For example, if two engines of equal demand
// need 30 GiB each of 80 GiB, the new one gets 40 GiB, provided that the other holds no more than 40. If they do not
// fit, the engine gets its minimum footprint plus a share of what the neighbours' minimums leave.
func CacheShare(e Occupant, neighbours []Occupant, capacity, reservedMiB int64) (int64, bool) {
	minMiB, needed := e.MinMiB, e.NeededMiB

	// Compute how much of the GPU's memory would be left under three assumptions.
	leftAtNeededSizes := capacity - needed - reservedMiB // left if every engine gets what its load needs
	leftAtCurrentSizes := capacity                       // left by the neighbours at their current sizes
	leftAtMinSizes := capacity - minMiB                  // left with e at its minimum and all neighbours asleep

	totalWeight, fitTogether := e.CacheWeight+reservedMiB/8, true
	for _, x := range neighbours {
		leftAtMinSizes -= x.AsleepMiB
		if x.MinMiB+minMiB > capacity { // The two can never be awake together.
			leftAtNeededSizes -= x.MostAsleepMiB
			leftAtCurrentSizes -= x.MostAsleepMiB
			fitTogether = false
			continue
		}
		leftAtNeededSizes -= x.NeededMiB
		leftAtCurrentSizes -= x.AwakeMiB
		totalWeight += x.CacheWeight
	}

	if leftAtNeededSizes > 16*cost.AsleepOverheadMiB { // It costs little to let a model that is added later sleep here.
		leftAtNeededSizes -= cost.AsleepOverheadMiB
	}
	if leftAtNeededSizes >= 0 {
		return max(needed, min(needed+leftAtNeededSizes*e.CacheWeight/totalWeight, leftAtCurrentSizes)), fitTogether
	}

	// Not all fit, so the engines will be swapped. Leave room for all busy neighbours, and for one rarely used
	// neighbour at a time.
	wantedExtra := max(needed, e.AwakeMiB) - minMiB
	if e.InFlight > 4*AlwaysBusyInFlight { // Its neighbours will move away, and a second resize would be costly.
		wantedExtra = max(wantedExtra, leftAtMinSizes/2)
	}

	totalWantedExtra, largestQuietNeighbourMiB := wantedExtra, int64(0)
	for _, x := range neighbours {
		switch {
		case x.MinMiB-x.AsleepMiB > leftAtMinSizes: // It cannot be awake beside e anyway.
		case x.DutyCycle > BusyDutyCycle:
			leftAtMinSizes -= x.MinMiB - x.AsleepMiB
			totalWantedExtra += x.NeededMiB - x.MinMiB
		default:
			largestQuietNeighbourMiB = max(largestQuietNeighbourMiB, x.MinMiB-x.AsleepMiB)
		}
	}
	if largestQuietNeighbourMiB+wantedExtra <= leftAtMinSizes {
		leftAtMinSizes -= largestQuietNeighbourMiB
	}

	// Divide what is left in proportion to what e and its busy neighbours want beyond their minimums. If 6 GiB are
	// left, e wants 4 and they want 8, e gets 2.
	return minMiB + min(wantedExtra, max(leftAtMinSizes, 0)*wantedExtra/max(totalWantedExtra, 1)), false
}
