package endpoint

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// A standby server's endpoint does not run, but its metrics are still scraped.
func TestStatusesOnStandby(t *testing.T) {
	e := New(Options{})
	e.catalogue.Store(newCatalogue([]*resolve.Model{{}}))
	if all, switches := e.Statuses(); len(all) != 0 || switches != 0 {
		t.Errorf("got %v and %d switches from an endpoint that is not running", all, switches)
	}
}

// busyEndpoint has workers with eight engines each, and with usage and inherited requests of other models.
func busyEndpoint(models int) (e *Endpoint, all []*resolve.Model) {
	e = New(Options{Scheduler: schedule.New(schedule.Config{})})
	rng := rand.New(rand.NewPCG(1, 1))
	someModel := func() string { return fmt.Sprint("m", rng.IntN(models)) }
	for id := range work.TaskID(models / 8) {
		l := &workerLink{slots: map[string]*engineSlot{"": {usage: protocol.Usage{Engine: someModel(), Hits: 1, Queries: 2}}}}
		l.ID.Task = uint64(id)
		l.inherited = []event.InheritedRequest{{EngineName: someModel()}}
		for range 8 {
			state := []phase.State{phase.Awake, phase.Asleep}[rng.IntN(2)]
			l.report.Engines = append(l.report.Engines, protocol.Status{ReplicaName: someModel(), State: state})
		}
		e.workers[id] = l
	}
	for i := range models {
		m := testModel(fmt.Sprint("m", i))
		if i%5 == 0 {
			m.Base = someModel()
		}
		all = append(all, &m)
	}
	return e, all
}

func TestIndexHasEveryWorkerOfAModel(t *testing.T) {
	e, models := busyEndpoint(80)
	index, all := e.indexWorkers(), slices.Collect(maps.Values(e.workers))
	for _, m := range models {
		if got, want := e.withState(m, index.of(m), apitype.Model{}), e.withState(m, all, apitype.Model{}); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", m.Name, got, want)
		}
	}
}

// BenchmarkStatuses describes 1,000 models with as many engines. Requests wait meanwhile.
func BenchmarkStatuses(b *testing.B) {
	e, models := busyEndpoint(1000)
	b.Run("indexed", func(b *testing.B) {
		for b.Loop() {
			index := e.indexWorkers()
			for _, m := range models {
				e.withState(m, index.of(m), apitype.Model{})
			}
		}
	})
	b.Run("plain", func(b *testing.B) {
		for all := slices.Collect(maps.Values(e.workers)); b.Loop(); {
			for _, m := range models {
				e.withState(m, all, apitype.Model{})
			}
		}
	})
}
