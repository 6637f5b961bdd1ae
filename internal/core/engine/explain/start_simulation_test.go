package explain

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// randomSimulation draws groups with every kind of restriction, releases into them, and a queue.
func randomSimulation(seed uint64) *simulation {
	rng := rand.New(rand.NewPCG(seed, 1))
	someTime := func() work.Time { return work.Time(1 + rng.IntN(40)) }
	tenant := func() string { return fmt.Sprint("t", rng.IntN(3)) }
	sim := &simulation{now: 1}
	for i := range 1 + rng.IntN(6) {
		g := gpuGroup{free: []int{500 * rng.IntN(3), 1000 * rng.IntN(2)}}
		if from := someTime(); i > 0 && rng.IntN(2) == 0 {
			g.booking = &calendar.Entry{Booking: work.Booking{Tenant: tenant(), From: from, To: from + someTime()}}
		}
		if i > 0 && rng.IntN(3) == 0 {
			g.reservation = &state.Reservation{Task: work.TaskID(1 + rng.IntN(5))}
		}
		sim.groups = append(sim.groups, g)
	}
	for range 20 {
		sim.runningReleases = append(sim.runningReleases, gpuRelease{someTime(), rng.IntN(2), 500 * rng.IntN(3), rng.IntN(len(sim.groups)), false})
	}
	slices.SortFunc(sim.runningReleases, gpuRelease.compare)
	for id := range work.TaskID(30) {
		t := &state.Task{ID: id + 1, Spec: &work.Spec{Tenant: tenant()}}
		var latest []latestStart
		for _, g := range sim.groups {
			x := latestStart{state.Never, someTime()}
			if g.booking != nil && g.booking.Tenant != t.Tenant() {
				x.beforeBooking = min(someTime(), g.booking.From-1)
			}
			latest = append(latest, x)
		}
		sim.queue = append(sim.queue, queuedTask{
			subQueueRequest: &subQueueRequest{models: [][]int{{0}, {1}, {0, 1}}[rng.IntN(3)], milli: 500 << rng.IntN(4)},
			task:            t,
			runTime:         work.Time(rng.IntN(20)),
			latestOn:        onDemand(len(latest), func(group int) latestStart { return latest[group] }),
		})
	}
	return sim
}

// runPlainly is simulation.run with a look at every group for every task.
func (sim *simulation) runPlainly(allowBackfill bool) {
	for at, atLimit, ok := sim.releaseNext(); ok; at, atLimit, ok = sim.releaseNext() {
		headBlocked := false
		for i := range sim.queue {
			sim.withRoom = sim.withRoom[:0]
			for group := range sim.groups {
				sim.withRoom = append(sim.withRoom, group)
			}
			if x := &sim.queue[i]; x.start == 0 && (headBlocked && !sim.fitsOwnBooking(x, at) || !sim.tryStart(x, at, atLimit)) {
				headBlocked = !allowBackfill
			}
		}
	}
}

func TestSimulationSkipsOnlyWhatCannotFit(t *testing.T) {
	started := 0
	for seed := range uint64(500) {
		sim, plain := randomSimulation(seed), randomSimulation(seed)
		sim.run(seed%2 == 0)
		plain.runPlainly(seed%2 == 0)
		for i, x := range sim.queue {
			if want := plain.queue[i].start; x.start != want {
				t.Fatalf("seed %d: task %d starts at %d, want %d", seed, x.task.ID, x.start, want)
			}
			started += min(int(x.start), 1)
		}
	}
	if started < 5000 {
		t.Errorf("only %d tasks started", started)
	}
}
