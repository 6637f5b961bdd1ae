package layout

// Occupant is an engine as its neighbours on one GPU see it. Memory is in MiB on that GPU.
type Occupant struct {
	Width     int
	DutyCycle float64 // the share of the time for which it must be awake
	InFlight  float64 // its mean number of concurrent requests

	AsleepMiB         int64
	MinMiB, NeededMiB int64 // awake with the smallest KV cache, and with the one that its load needs

	// Only CacheShare reads these.
	AwakeMiB      int64
	CacheWeight   int64 // its claim on spare memory
	MostAsleepMiB int64 // AsleepMiB, or the estimate if that is larger, since it applies again after a change
}

// Sensitivity is how much a replica suffers from sharing a GPU. It is the duty cycle, plus a term that keeps growing with
// concurrency once the replica is always busy, since a pause or a busy neighbour stalls all its streams.
//
// For example, a duty cycle of 1 with two requests in flight beyond AlwaysBusyInFlight gives 1 + 3×2 = 7.
func Sensitivity(dutyCycle, inFlight float64) float64 {
	return dutyCycle + concurrencyWeight*max(inFlight-AlwaysBusyInFlight, 0)
}

// WakeRoom returns the memory that a GPU has free with an engine and its neighbours asleep, and how much of it they need
// to be awake together. mustStop reports that one of them cannot wake at all unless another is stopped.
func WakeRoom(e Occupant, neighbours []Occupant, capacityMiB int64) (room, needed int64, mustStop bool) {
	room, needed = capacityMiB-e.AsleepMiB, e.NeededMiB-e.AsleepMiB
	largest := e.MinMiB - e.AsleepMiB
	for i := range neighbours {
		x := &neighbours[i]
		room -= x.AsleepMiB
		needed += x.NeededMiB - x.AsleepMiB
		largest = max(largest, x.MinMiB-x.AsleepMiB)
	}
	return room, needed, largest > room
}

// Interference scores how much an engine and its neighbours on one GPU hinder each other: the share of time in which
// each neighbour is active, weighted by the cost. Any two engines compete for compute. They also force each other to
// sleep, more often the more GPU memory they need together. hostFull says that the engine would have to stop instead.
func Interference(e Occupant, neighbours []Occupant, capacityMiB int64, hostFull bool) (sum float64) {
	room, needed, mustStop := WakeRoom(e, neighbours, capacityMiB)
	for i := range neighbours {
		x := &neighbours[i]
		pairShare := float64(e.NeededMiB-e.AsleepMiB+x.NeededMiB-x.AsleepMiB) / float64(max(room, 1))
		conflict := memoryWeight * pairShare * pairShare
		if pairShare > 1 {
			conflict = exclusiveWeight
		}
		if needed <= room {
			conflict *= awakeWeight
		} else if mustStop || hostFull {
			conflict = coldWeight
		}
		mutualExposure := Sensitivity(e.DutyCycle, e.InFlight)*x.DutyCycle + Sensitivity(x.DutyCycle, x.InFlight)*e.DutyCycle
		sum += (computeWeight + conflict) * mutualExposure / float64(min(e.Width, x.Width))
	}
	return sum
}

// FutureInterference is the Interference that wider engines, which are still cold, are expected to add.
func FutureInterference(e Occupant, theirDutyCycle float64) float64 {
	return 2 * e.DutyCycle * theirDutyCycle * memoryWeight * widthWeight
}
