package quota

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// reduceGuarantees scales guarantees that add up to total down to capacity, both in thousandths of a GPU. Whole numbers
// are rounded down. The GPUs that this leaves go to the tenants that would get none, and then to those with the largest
// remainders. Tenants that tie for too few GPUs divide them equally.
//
// For example, on 4 GPUs the guarantees 1, 2 and 3 are scaled to 0.67, 1.33 and 2, and become 1, 1 and 2. Six
// guarantees of 1 become 0.67 each.
//
// Two thirds of a GPU admit no task that needs a whole one, so roundedUp has what some tenants may claim instead. A
// guarantee that was at least one GPU still counts as one. Tied tenants also round up if that leaves only one of them
// short. With more, the first to come would preempt for GPUs that the others would then take from them.
func reduceGuarantees(tenants map[string]*work.Tenant, total, capacity int) (inForce, roundedUp map[string]int) {
	inForce, roundedUp = map[string]int{}, map[string]int{}
	tied := map[roundingTurn][]string{}
	left := capacity
	for name, t := range tenants { // map order is irrelevant: sets, and a sum of whole numbers
		set := int(t.GuaranteeGPUs * 1000)
		milli := set
		if capacity < total {
			milli = int(float64(set) * float64(capacity) / float64(total))
		}
		isFraction := milli%1000 != 0 || milli == 0
		if set > 0 && set%1000 == 0 && isFraction {
			turn := roundingTurnOf(name, milli)
			tied[turn] = append(tied[turn], name)
			milli -= milli % 1000
		}
		if set >= 1000 {
			roundedUp[name] = 1000
		}
		inForce[name] = milli
		left -= milli
	}

	for _, turn := range slices.SortedFunc(maps.Keys(tied), roundingTurn.compare) {
		if turn.shortfall > 0 { // Less than a GPU matters only to tenants that have nothing.
			left -= left % 1000
		}
		each := min(max(left, 0)/len(tied[turn]), 1000)
		lacksOneGPU := left/1000 == len(tied[turn])-1
		for _, name := range tied[turn] {
			inForce[name] += each
			if lacksOneGPU && each > 0 {
				roundedUp[name] = roundUp(inForce[name])
			}
			left -= each
		}
	}
	return inForce, roundedUp
}

// roundingTurn orders the tenants whose guarantees were rounded down; lower goes first.
type roundingTurn struct {
	shortfall int // from the scaled guarantee up to a whole GPU; 0 for all that have less than one
	size      int // the scaled guarantee, because one GPU matters more to the smaller tenant
}

func roundingTurnOf(tenant string, milli int) (turn roundingTurn) {
	if milli >= 1000 {
		turn = roundingTurn{shortfall: roundUp(milli) - milli, size: milli}
	}
	if tenant == work.ModelsTenant { // The models win a tie, because requests cannot wait.
		turn.size = -1
	}
	return turn
}

func (a roundingTurn) compare(b roundingTurn) int {
	return cmp.Or(a.shortfall-b.shortfall, a.size-b.size)
}
