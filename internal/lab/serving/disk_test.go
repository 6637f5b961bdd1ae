package serving

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// twoStarts starts two equal engines at once on one host. It returns them, and the time for one to read its weights.
func twoStarts(c ClusterConfig) (cl *cluster, first, second *simEngine, read time.Duration) {
	traffic := Poisson(1, 2, 1, time.Minute)
	traffic.Models[1] = traffic.Models[0]
	cl = newCluster(traffic, c, teamObjectives, nil)
	cl.addWorker(1, "host", 2)
	for i := range 2 {
		cl.startTransition(event.SetEngineState{Worker: 1, EngineName: engineName(i), FirstDevice: i, State: phase.Awake})
	}
	return cl, cl.engines[0], cl.engines[1], traffic.Models[0].Memory.ReadTime(cost.ReloadPerGiB)
}

func TestSlowLoaderLeavesAFastDiskToOthers(t *testing.T) {
	_, slowFirst, slowSecond, read := twoStarts(ClusterConfig{})
	unittest.Equal(t, "the wait for a disk as fast as the loader", slowSecond.transitionEnd.Sub(slowFirst.transitionEnd), read)
	_, first, second, _ := twoStarts(ClusterConfig{DiskPerGiB: cost.ReloadPerGiB / 4})
	unittest.Equal(t, "the first start, which its loader limits", first.transitionEnd, slowFirst.transitionEnd)
	unittest.Equal(t, "the wait for a faster disk", second.transitionEnd.Sub(first.transitionEnd).Round(time.Millisecond), (read / 4).Round(time.Millisecond))
}

func TestAbandonedStartFreesTheDisk(t *testing.T) {
	cl, first, second, _ := twoStarts(ClusterConfig{})
	alone := first.transitionEnd
	cl.now = cl.now.Add(time.Second)
	cl.startTransition(event.SetEngineState{Worker: 1, EngineName: engineName(0), State: phase.Cold})
	unittest.Equal(t, "the second start's delay", second.transitionEnd.Sub(alone), time.Second)
	for second.State() != phase.Awake {
		cl.now = cl.events.next()
		cl.handleEvent(cl.events.pop())
	}
	unittest.Equal(t, "its end", cl.now, alone.Add(time.Second))
}
