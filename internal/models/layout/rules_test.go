package layout

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOnlyAModelThatIsNeverIdleIsLeftAlone(t *testing.T) {
	in := many(2, chat(0.01))
	in.Models[0].Rate = 3
	replicas := Plan(in, Workers{2}, Workers{2}).Replicas
	unittest.Equal(t, "the busy and the quiet one", []bool{replicas[0].Alone, replicas[1].Alone}, []bool{true, false})
}

func TestBusierNeighbourIsWorseEvenIfBothAreNeverIdle(t *testing.T) {
	quiet := Occupant{Width: 1, DutyCycle: 0.1, MinMiB: 20 << 10, NeededMiB: 20 << 10}
	beside := func(inFlight float64) float64 {
		return Interference(quiet, []Occupant{{Width: 1, DutyCycle: 1, InFlight: inFlight, MinMiB: 20 << 10, NeededMiB: 20 << 10}}, 80<<10, false)
	}
	unittest.Equal(t, "twenty streams against two", beside(20) > 2*beside(2), true)
}

func TestVeryBusyEngineTakesTheCacheThatItsNeighboursWillLeave(t *testing.T) {
	quiet := Occupant{Width: 1, DutyCycle: 0.1, AsleepMiB: 2 << 10, AwakeMiB: 20 << 10, MinMiB: 20 << 10, NeededMiB: 20 << 10}
	busy, neighbours := quiet, []Occupant{quiet, quiet, quiet, quiet}
	usual, _ := CacheShare(busy, neighbours, 80<<10, 0)
	busy.InFlight = 10
	larger, _ := CacheShare(busy, neighbours, 80<<10, 0)
	unittest.Equal(t, "GiB", []int64{usual >> 10, larger >> 10}, []int64{20, 46})
}

func TestWideWorkersSubstituteForNarrowOnesThatCannotBeHad(t *testing.T) {
	in := many(20, chat(0.05))
	in.Classes = []Class{{Width: 1, GPUs: 1, RunsOn: []int{1}, Full: true}, {Width: 2, GPUs: 2}}
	in.Models[0].Class = 1
	p := newPlanner(in, replicaHeadroom)
	present := p.predict(Workers{1, 0})
	present.Fits = true
	unittest.Equal(t, "wide workers", p.withSubstitutes(Workers{5, 0}, present)[1], 1)
}

func TestScaleDownKeepsTheNarrowWorkersOfTheSmallestLayout(t *testing.T) {
	in := many(24, chat(0.04))
	in.Autoscaled, in.Classes = true, []Class{{Width: 1, GPUs: 1, RunsOn: []int{1}}, {Width: 4, GPUs: 4}}
	for i := range 12 {
		in.Models[i].Class, in.Models[i].Base, in.Models[i].Rate = 1, 0.5, 0.02
	}
	p := newPlanner(in, replicaHeadroom)
	smallest := p.smallest(ampleMisses + p.tolerance()).Workers
	unittest.Equal(t, "it has narrow workers", smallest[0] > 0, true)
	spread := smallest.plus(1, 6)
	unittest.Equal(t, "workers", Plan(in, spread, spread).Hold, smallest)
}
