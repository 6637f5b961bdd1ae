package layout

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func twoGPUs(otherMiB int64, pins ...Pin) *Packing {
	places := []Place{{GPUs: []int{0}, Width: 1}, {GPUs: []int{1}, Width: 1}}
	return FitPins(PinInput{CapacityMiB: []int64{80, 80}, Places: [][]Place{places}, Pins: pins, Others: []Size{{LeastMiB: otherMiB}}})
}

func TestPinsMoveAndShrinkOnlyForAnotherModel(t *testing.T) {
	a := Pin{Size: Size{LeastMiB: 20, NeededMiB: 50}, Model: 0, GPUs: []int{0}}
	b := Pin{Size: Size{LeastMiB: 20, NeededMiB: 50}, Model: 1, GPUs: []int{1}}
	for _, c := range []struct {
		otherMiB, packedMiB int64
		gpu                 int
	}{{30, 50, 1}, {60, 20, 1}, {70, 20, 0}} {
		p := twoGPUs(c.otherMiB, a, b)
		unittest.Equal(t, "all fit", p.FitsAll(), true)
		unittest.Equal(t, "size", p.PackedMiB(1), c.packedMiB)
		unittest.Equal(t, "place", p.At[1], []int{c.gpu})
	}
	b.Model = a.Model
	unittest.Equal(t, "beside two copies of one model", twoGPUs(70, a, b).FitsAll(), false)
}

func TestPinLeavesNoRoomForAModelThatFitsElsewhere(t *testing.T) {
	a := Pin{Size: Size{LeastMiB: 20}, GPUs: []int{0}}
	unittest.Equal(t, "beside a free GPU", twoGPUs(50, a).MostMiB(0, a.GPUs), 80)
	full := Pin{Size: Size{LeastMiB: 70}, Model: 1, GPUs: []int{1}}
	unittest.Equal(t, "beside a full one", twoGPUs(50, a, full).MostMiB(0, a.GPUs), 30)
}

func TestSharesAreNotMerelyAdded(t *testing.T) {
	pin := Share{Width: 1, Least: 0.6, Pinned: 1}
	wide := Share{Width: 2, Least: 0.9}
	unittest.Equal(t, "three pins", FewestGPUs([]Share{pin, pin, pin}, 8), 3)
	unittest.Equal(t, "a pin and a wide model", FewestGPUs([]Share{pin, wide}, 8), 3)
	unittest.Equal(t, "where that has no room", FewestGPUs([]Share{pin, wide}, 2), 1)
	unittest.Equal(t, "who lacks it", LacksRoom([]Share{pin, wide}, 2), []bool{false, true})
}

func TestPinsThatRunKeepTheirMemory(t *testing.T) {
	copies, further, other := Share{Width: 1, Least: 0.7, Pinned: 2}, Share{Width: 1, Least: 0.4, Pinned: 1}, Share{Width: 1, Least: 0.5}
	unittest.Equal(t, "before any has started", LacksRoom([]Share{copies, further, other}, 2), []bool{true, false, false})
	copies.Awake = 2
	unittest.Equal(t, "with both copies running", LacksRoom([]Share{copies, further, other}, 2), []bool{false, true, true})
	copies.Awake, further.Awake = 1, 1
	unittest.Equal(t, "with one of each", LacksRoom([]Share{copies, further, other}, 2), []bool{true, false, false})
}
