package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// checkNoMissedPreemption detects missed wakeups: no queued task may be able to preempt without having done so.
func checkNoMissedPreemption(e *Engine) error {
	for _, p := range e.pools.All {
		lifted := e.env.SuspendReservations(slices.DeleteFunc(slices.Clone(p.Reservations), (*Reservation).Preempts))
		for l := range p.Queue.AllSubQueues() { // map order is irrelevant: any violation may be reported
			t := e.env.Tasks[l.First().ID]
			x := e.preemption.NewPreemptor(t)
			if x == nil || !x.WithinGuarantee || x.Woken && e.env.Now < t.NextPreemptAt || e.placer.WhyBlocked(t).Code != "" {
				continue
			}
			room, _ := x.ChooseVictims()
			if slices.ContainsFunc(room.Victims, func(r recall.Victim) bool { return r.Action != state.AlreadyLeaving }) {
				return fmt.Errorf("task %d is within its tenant's guarantee, and nobody asked %v to yield", t.ID, room.Victims)
			}
		}
		e.env.ReinstateReservations(p, lifted)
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
		if m.e.pools.ByName["p"].Waiting+m.e.pools.ByName["q"].Waiting+m.e.pools.ByName["r"].Waiting < 12 {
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
			_, part := e.env.Part(s.Owner)
			here := e.env.Cluster.Hosts[part.Host].Pool
			full := map[*state.Pool]bool{}
			for _, p := range e.pools.All {
				full[p] = p.NeedsPass
			}
			e.record(f)
			for _, p := range e.pools.All {
				p.NeedsPass = full[p] || p.Name == here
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
