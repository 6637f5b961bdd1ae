package query

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/site/driver"
)

func TestInventory(t *testing.T) {
	hosts := []gpu.HostInfo{newHost("a", 1), newHost("b", 2), newHost("c", 2), newHost("d", 0)}
	hosts[1].Labels = map[string]string{"rack": "1"}
	f := newFixture(t, hosts...)
	f.apply(engine.Inventory{Site: "fake", Hosts: hosts[1:]})
	f.apply(engine.RemoveHost{Host: "a", By: "root"})

	page, last := f.Hosts(0, 1)
	f.expect(`2,1,"b",2,{"rack":"1"}`, len(page), last, page[0].Name, page[0].FreeGPUs, page[0].Labels)
	f.expect(`4,2,"c0"`, len(f.GPUs(admin, GPUFilter{}, 0, 9)), len(f.GPUs(admin, GPUFilter{}, 0, 1)), f.GPUs(admin, GPUFilter{Host: "c"}, 0, 9)[0].ID)
	f.expect(`"b0",2,"not_found"`, must(f.GPU(admin, "1")).ID, must(f.GPU(admin, "b1")).GPU, code(f.GPU(admin, "0")))
	m := f.Map(admin)
	f.expect(`["H100-80GB"],["p"],1,-1`, f.GPUModels(), m.Pools, len(m.Models), m.GPUs[0].Host)
	types := f.NodeTypes()
	f.expect(`2,["b","c"],16,["d"]`, len(types), types[0].Hosts, types[0].CPUs, types[1].Hosts)
	f.setPools(work.Pool{Name: "p", Mode: work.Dynamic, OnKubernetes: true})
	f.expect(`15`, f.NodeTypes()[0].CPUs)
}

func TestGPUsOfLostHostAreUnreachable(t *testing.T) {
	hosts := []gpu.HostInfo{newHost("a", 2), newHost("b", 1)}
	f := newFixture(t, hosts...)
	f.apply(engine.SetGPUVerdict{GPU: 1, Action: gpu.VerdictCordon, By: "root"})
	health := func() (all []string) {
		for _, g := range f.GPUs(admin, GPUFilter{}, 0, 9) {
			all = append(all, g.Health)
		}
		return all
	}

	f.apply(engine.Inventory{Site: "fake", Hosts: hosts[1:]})
	f.expect(`["unreachable","cordoned","ok"],"its host does not report"`, health(), must(f.GPU(admin, "a0")).Why)
	f.expect(`1,1`, len(f.GPUs(admin, GPUFilter{Health: "unreachable"}, 0, 9)), len(f.GPUs(admin, GPUFilter{Health: "ok"}, 0, 9)))
	f.apply(engine.Inventory{Site: "fake", Hosts: hosts})
	f.expect(`["ok","cordoned","ok"],""`, health(), must(f.GPU(admin, "a0")).Why)
}

func TestGPUVisibility(t *testing.T) {
	host := newHost("a", 1)
	f := newFixture(t, host)
	owner := work.Owner{Task: f.submit("1g.10gb", work.Spec{User: &work.User{Name: "ann", UID: 1000}}), Epoch: 1}
	f.state.SetSamples([][]driver.Sample{{{Owner: owner, GPUID: "a0", Compute: 0.5}}})
	f.apply(engine.Inventory{
		Site: "fake", Hosts: []gpu.HostInfo{host}, Parts: []engine.ObservedPart{{Host: "a", Owner: owner}},
		Faults: []engine.Fault{{GPUID: "a0", At: f.now, Owner: owner, Code: "xid-13"}},
	})
	f.apply(engine.SetGPUVerdict{Action: gpu.VerdictCordon, By: "root"})
	for scope, want := range map[*Scope]string{
		&admin:    `"running","ann",1,"root","root",["ann"],true`,
		&ann:      `"running","ann",1,"an operator","an operator",["ann"],true`,
		&bob:      `"taken","",0,"an operator","an operator",[],false`,
		&localBob: `"taken","ann",0,"an operator","an operator",["ann"],true`,
	} {
		g, m := must(f.GPU(*scope, "0")), f.Map(*scope)
		seesUsage := slices.Contains(m.GPUs[0].Slices[0], 50)
		f.expect(want, g.Holders[0].Phase, g.Holders[0].Tenant, g.LastFault.Task, g.HealthBy, g.Operator.By, m.Tenants, seesUsage)
		f.expect(`1,"2026-01-01T00:00:00Z","cordoned"`, len(g.Taken), g.HealthSince, m.GPUs[0].Health)
	}
}

func TestCapabilities(t *testing.T) {
	host := newHost("a", 3)
	host.GPUs[0].NVLink = "x"
	host.GPUs[1].NVLink = "x"
	host.GPUs[2].Capabilities = gpu.Capabilities{MIG: "on", Layout: "3g.40gb@0,3g.40gb@4"}
	f := newFixture(t, host)
	linked, fixed := must(f.GPU(admin, "0")).Capabilities, must(f.GPU(admin, "2")).Capabilities
	f.expect(`"off",[1],false`, linked.MIGMode, linked.NVLinkPeers, linked.MPS.Available)
	f.expect(`"on",["3g.40gb","3g.40gb"],false`, fixed.MIGMode, fixed.MIGInstances, fixed.NVLink.Available)
}

func TestPools(t *testing.T) {
	f := newFixture(t, newHost("a", 3))
	f.setPools(
		work.Pool{Name: "p", Mode: work.Dynamic, TTL: time.Hour, LendGPUs: 1},
		work.Pool{Name: "q", Mode: work.Dynamic, Hosts: []string{"none"}, BacklogThreshold: 1, BorrowFrom: []string{"p"}},
	)
	f.apply(engine.SetGPUVerdict{GPU: 2, Action: gpu.VerdictCordon, By: "root"})
	for range 2 { // A pool borrows only when it has a backlog.
		f.submit("1", work.Spec{Pool: "q"})
	}
	pools := f.Pools(admin)
	p := pools[0]
	f.expect(`"1h",3,1,1,1,"q",null`, p.TTL, p.GPUs, p.FreeGPUs, p.Cordoned, p.HeldGPUs, p.Lent[0].Borrower, p.Shadow)
	f.expect(`1,"it has no hosts"`, pools[1].Running, pools[1].Warning)
	f.expect(`"p","q"`, f.PoolOrFirst(""), f.PoolOrFirst("q"))
	f.apply(engine.SetMode{Pool: "p", Mode: work.Static, By: "root"})
	f.expect(`"root","","static"`, f.Pools(admin)[0].ModeBy, f.Pools(ann)[0].ModeBy, must(f.Shadow("p")).Mode)

	addModes(&p, engine.PoolView{TenantModes: map[string]work.PoolMode{"ann": work.Static, "bob": work.Static}}, ann)
	f.expect(`{"ann":"static"},2`, p.TenantModes, loanToAPI(accounting.LoanBalance{Reclaims: 2, ReclaimTime: 4 * time.Second}).MeanS)
}

func TestTenantsAndBookings(t *testing.T) {
	f := newFixture(t, newHost("a", 2))
	f.apply(engine.SetTenant{Tenant: work.Tenant{Name: "ann", LimitModels: map[string]float64{"H100-80GB": 1}}})
	f.submit("1", work.Spec{})
	f.submit("1", work.Spec{})
	own := f.Tenants(ann, "")
	f.expect(`1,1,1,{"H100-80GB":1}`, len(own), own[0].Running, own[0].Waiting, own[0].Held.Models)
	next := f.Tenants(admin, "ann")
	f.expect(`1,"bob",null`, len(next), next[0].Name, next[0].Limits)

	f.setPools(work.Pool{Name: "p", Mode: work.Dynamic, Booking: work.BookingRules{MaxDuration: time.Hour, MaxAdvance: 9 * time.Hour, MaxPerTenant: 1, UnusedTimeout: time.Minute}})
	id := uint64(f.apply(engine.Book{Tenant: "bob", Pool: "p", GPUs: 1, From: f.now.Add(time.Hour), Duration: time.Hour, By: "bob"}))
	f.expect(`"2026-01-01T02:00:00Z","not_found"`, must(f.Booking(bob, id)).To, code(f.Booking(ann, id)))
}
