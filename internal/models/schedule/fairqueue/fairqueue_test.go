package fairqueue

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// engine is an engine with a number of places behind a Queue.
type engine struct {
	Queue
	places          int
	now             work.Time
	queued, running []*request
}

type request struct {
	Entry
	name  string
	takes time.Duration
}

func (e *engine) add(name string, weight float64, takes time.Duration, count int) {
	for range count {
		tenant, key, _ := strings.Cut(name, "/")
		e.queued = append(e.queued, &request{e.Join(tenant, key, weight), name, takes})
	}
}

// finishOne fills the free places, and returns the request that ends first.
func (e *engine) finishOne() *request {
	for len(e.running) < e.places && len(e.queued) > 0 {
		next := e.queued[0]
		for _, r := range e.queued {
			if e.Before(r.Entry, next.Entry) {
				next = r
			}
		}
		e.Start(&next.Entry, e.now)
		e.queued, e.running = without(e.queued, next), append(e.running, next)
	}
	first := slices.MinFunc(e.running, func(a, b *request) int { return int(a.started.Add(a.takes) - b.started.Add(b.takes)) })
	e.now, e.running = first.started.Add(first.takes), without(e.running, first)
	e.Leave(first.Entry, e.now)
	return first
}

func TestBackloggedTenantsShareByWeight(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 30 {
		e, weight := &engine{places: 1 + rng.IntN(8)}, float64(1+rng.IntN(4))
		takes := map[string]time.Duration{"ann": time.Duration(1+rng.IntN(5)) * time.Second, "bob": time.Duration(1+rng.IntN(5)) * time.Second}
		weights, used := map[string]float64{"ann": weight, "bob": 1}, map[string]float64{}
		e.add("ann", weight, takes["ann"], 20)
		e.add("bob", 1, takes["bob"], 20)
		for range 2000 {
			r := e.finishOne()
			used[r.name] += r.takes.Seconds()
			e.add(r.name, weights[r.name], r.takes, 1)
		}
		if got := used["ann"] / used["bob"]; math.Abs(got/weight-1) > 0.1 {
			t.Errorf("%d places, requests of %v: ann got %.2f times bob's time, want %g", e.places, takes, got, weight)
		}
	}
}

func TestBacklogDelaysAnotherTenantByOneRequest(t *testing.T) {
	const batchTime = 6 * time.Second
	for places := 1; places <= 8; places++ {
		e := &engine{places: places}
		e.add("batch", 1, batchTime, 400)
		for range 20 {
			e.finishOne()
			asked := e.now
			e.add("chat", 1, time.Second, 1)
			r := e.finishOne()
			for r.name != "chat" {
				r = e.finishOne()
			}
			if waited := r.started.Sub(asked); waited > batchTime {
				t.Fatalf("%d places: the chat waited %s behind requests of %s", places, waited, batchTime)
			}
		}
	}
}

// More keys give a tenant no more time, and a longer backlog or longer requests give a key none.
func TestKeysShareTheirTenantsTime(t *testing.T) {
	e, used := &engine{places: 2}, map[string]float64{}
	e.add("ann/batch", 1, 3*time.Second, 100)
	e.add("ann/wiki", 1, time.Second, 3)
	e.add("bob/only", 1, time.Second, 3)
	for range 2000 {
		r := e.finishOne()
		used[r.name] += r.takes.Seconds()
		e.add(r.name, 1, r.takes, 1)
	}
	for _, key := range []string{"ann/batch", "ann/wiki"} {
		if math.Abs(used[key]/used["bob/only"]-0.5) > 0.05 {
			t.Errorf("%s should have half of bob's time: %v", key, used)
		}
	}
}

func without(all []*request, r *request) []*request {
	return slices.DeleteFunc(all, func(x *request) bool { return x == r })
}
