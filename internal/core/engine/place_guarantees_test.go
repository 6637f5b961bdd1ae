package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// checkNoMissedPreemption detects missed wakeups: no queued task may be able to preempt without having done so.
func checkNoMissedPreemption(e *Engine) error {
	for _, p := range e.pools.all {
		lifted := e.env.suspendReservations(slices.DeleteFunc(slices.Clone(p.Reservations), (*Reservation).preempts))
		for l := range p.queue.AllSubQueues() { // map order is irrelevant: any violation may be reported
			t := e.env.tasks[l.First().ID]
			x := e.preemption.newPreemptor(t)
			if x == nil || !x.withinGuarantee || x.woken && e.env.now < t.nextPreemptAt || e.placer.whyBlocked(t).Code != "" {
				continue
			}
			room, _ := x.chooseVictims()
			if slices.ContainsFunc(room.Victims, func(r recall.Victim) bool { return r.Action != alreadyLeaving }) {
				return fmt.Errorf("task %d is within its tenant's guarantee, and nobody asked %v to yield", t.ID, room.Victims)
			}
		}
		e.env.reinstateReservations(p, lifted)
	}
	return nil
}

// rights runs a random history on three pools, in which two tenants have guaranteed quotas.
func rights(seed uint64, p mutator) error {
	m := newHarness(seed, testConfig(), p)
	pools := []string{"p", "q", "r"}
	inv, set := Inventory{Site: "test"}, SetPools{}
	for _, name := range pools {
		set.Pools = append(set.Pools, work.Pool{Name: name, Hosts: []string{name}, Mode: work.Dynamic})
		h := gpu.HostInfo{Name: name, CPUMilli: 64000, MemMiB: 512 << 10}
		for g := range 1 + m.rng.IntN(3) {
			h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: fmt.Sprint(name, g), Model: "H100-80GB"})
		}
		inv.Hosts = append(inv.Hosts, h)
	}
	m.step(set)
	m.step(inv)
	for _, x := range []work.Tenant{{Name: "a", GuaranteeGPUs: 2}, {Name: "b", GuaranteeGPUs: 1}, {Name: "c"}, {Name: "d"}} {
		m.step(SetTenant{x})
	}
	for range 60 {
		m.pass(m.now.Add(time.Duration(m.rng.IntN(20)) * time.Minute))
		if m.e.pools.byName["p"].waiting+m.e.pools.byName["q"].waiting+m.e.pools.byName["r"].waiting < 12 {
			m.submit(work.Spec{Tenant: pickOf(m.rng, "a", "b", "c", "d"), Pool: pickOf(m.rng, pools...), Request: work.Request{GPUs: 1}}, time.Duration(1+m.rng.IntN(120))*time.Minute)
		}
		if m.err == nil {
			m.err = checkNoMissedPreemption(m.e)
		}
	}
	return m.err
}

// TestGuaranteeInAllPools checks that quota released in one pool can be reclaimed at once in another.
func TestGuaranteeInAllPools(t *testing.T) {
	sleepy := func(e *Engine) func(Fact) Fact { // It wakes only the pool where capacity was freed.
		return func(f Fact) Fact {
			s, ok := f.(Freed)
			if !ok {
				return f
			}
			_, part := e.env.part(s.Owner)
			here := e.env.cluster.Hosts[part.Host].Pool
			full := map[*pool]bool{}
			for _, p := range e.pools.all {
				full[p] = p.needsPass
			}
			e.record(f)
			for _, p := range e.pools.all {
				p.needsPass = full[p] || p.Name == here
			}
			return nil
		}
	}
	found := ""
	for seed := range uint64(100) {
		if err := rights(seed, nil); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		if found == "" {
			if err := rights(seed, sleepy); err != nil {
				found = fmt.Sprintf("seed %d: %v", seed, err)
			}
		}
	}
	if !strings.Contains(found, "nobody asked") {
		t.Errorf("skipped scheduling passes in other pools were not detected: %q", found)
	}
	t.Log("with the mutation:", found)
}
