package placement

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// inUse returns a cluster with a GPU in every mode: GPU 0 whole, GPU 1 partitioned, GPU 2 free, and
// GPU 3 (a T4) shared by tenant a. Host h2 has no GPU.
func inUse(t *testing.T) *Cluster {
	t.Helper()
	c := NewCluster(testModels)
	c.Topology = []string{"rack"}
	gpus := []gpu.GPUInfo{{ID: "0", Model: "H100-80GB"}, {ID: "1", Model: "H100-80GB"}, {ID: "2", Model: "H100-80GB"}}
	for i, info := range []gpu.HostInfo{
		{Name: "h0", CPUMilli: 8000, MemMiB: 1024, GPUs: gpus, Labels: map[string]string{"rack": "r1"}},
		{Name: "h1", CPUMilli: 8000, MemMiB: 1024, GPUs: []gpu.GPUInfo{{ID: "3", Model: "T4"}}},
		{Name: "h2", CPUMilli: 8000, MemMiB: 1024},
	} {
		c.AddHost(info, "p")
		c.SetUsable(i, true, false)
	}
	for i, r := range []work.Request{
		{GPUs: 1, Models: []string{"H100-80GB"}}, {Profile: "3g.40gb"}, {Profile: "1g.10gb"},
		{Milli: 300, Isolation: work.IsolationShared, Models: []string{"T4"}, CPUMilli: 1000, MemMiB: 100},
	} {
		parts := c.Find(Query{Pool: "p", Tenant: "a", Request: r})
		if parts == nil {
			t.Fatalf("no placement for %s", r)
		}
		c.Take(Holder{Owner: work.Owner{Task: work.TaskID(i + 1), Epoch: 1}, Tenant: "a"}, parts[0])
	}
	if err := c.Check(); err != nil {
		t.Fatal(err)
	}
	return c
}

// TestCheckDetectsMutations breaks each invariant in turn, and expects Check to report it.
func TestCheckDetectsMutations(t *testing.T) {
	index := func(c *Cluster, model string) *modelIndex {
		m, _ := c.Model(model)
		return c.pools["p"].byModel[m]
	}
	for _, x := range []struct {
		name   string
		mutate func(*Cluster)
		want   string
	}{
		{"overlap", func(c *Cluster) { c.GPUs[1].Allocations[1].Slice.Start = c.GPUs[1].Allocations[0].Slice.Start }, "overlaps another slice"},
		{"illegal start", func(c *Cluster) { c.GPUs[1].Allocations[0].Slice.Start = 1 }, "3g.40gb may not start there"},
		{"foreign profile", func(c *Cluster) { c.GPUs[1].Allocations[0].Slice.Profile = "2g.48gb" }, "no profile 2g.48gb on H100-80GB"},
		{"mask", func(c *Cluster) { c.GPUs[1].Mask ^= 1 }, "cached sums are wrong: mask"},
		{"milli", func(c *Cluster) { c.GPUs[0].AllocatedMilli-- }, "cached sums are wrong"},
		{"memory", func(c *Cluster) { c.GPUs[3].SharesMemMiB++ }, "cached sums are wrong"},
		{"mixed modes", func(c *Cluster) { c.GPUs[1].Mode = gpu.ModeShared }, "a slice of mode mig is on a GPU of mode shared"},
		{"wrong GPU", func(c *Cluster) { c.GPUs[0].Allocations[0].Slice.GPU = 2 }, "a slice of mode whole is on"},
		{"lost slice", func(c *Cluster) { c.GPUs[0].Allocations, c.GPUs[0].AllocatedMilli = nil, 0 }, "mode whole with 0 slices"},
		{"two on a whole GPU", func(c *Cluster) {
			c.GPUs[0].Allocations = append(c.GPUs[0].Allocations, c.GPUs[0].Allocations[0])
			c.GPUs[0].AllocatedMilli = 2000
		}, "2 tasks on a whole GPU"},
		{"too many sharers", func(c *Cluster) { c.MaxSharers = 0 }, "1 tasks share"},
		{"compute oversubscribed", func(c *Cluster) { c.GPUs[3].Allocations[0].Slice.Milli, c.GPUs[3].AllocatedMilli = 1001, 1001 }, "share 1001 thousandths"},
		{"memory oversubscribed", func(c *Cluster) {
			c.GPUs[3].Allocations[0].Slice.Share = &work.Share{Milli: 300, MemMiB: 20000}
			c.GPUs[3].SharesMemMiB = 20000
		}, "and 20000 MiB"},
		{"free bit", func(c *Cluster) { c.Hosts[0].groups[0].freeMask = 0 }, "free bit is false"},
		{"free bit of a taken GPU", func(c *Cluster) { c.Hosts[0].groups[0].freeMask |= 1 }, "free bit is true"},
		{"free bit of a broken GPU", func(c *Cluster) { c.GPUs[2].Health = gpu.HealthBroken }, "free bit is true"},
		{"state bucket", func(c *Cluster) {
			h100 := index(c, "H100-80GB")
			h100.byLayout[c.GPUs[1].Mask].remove(c.Hosts[0].cpuLevel, 1)
		}, "1 is missing from bin"},
		{"shared bucket", func(c *Cluster) { index(c, "T4").bySharingKey["b"] = index(c, "T4").bySharingKey["a"] }, "shared by b with 700 left"},
		{"shared level", func(c *Cluster) { index(c, "T4").bySharingKey["a"].freeMilli.remove(700) }, "the share index has false"},
		{"host bucket", func(c *Cluster) { c.Hosts[0].groups[0].indexes[0].buckets[1][1].remove(c.Hosts[0].cpuLevel, 0) }, "bucket of 1 free GPUs, 1 linked"},
		{"CPU-only bucket", func(c *Cluster) { c.pools["p"].cpuOnly.remove(c.Hosts[2].cpuLevel, 2) }, "hosts without GPUs: 2 is missing"},
		{"bin of a bucket", func(c *Cluster) { c.Hosts[2].FreeCPUMilli = 100 }, "at level"},
		{"bit of a bin", func(c *Cluster) { c.pools["p"].cpuOnly.nonEmpty |= 1 }, "contradicts its occupancy bit"},
		{"bound of a word", func(c *Cluster) { c.pools["p"].cpuOnly.bins[c.Hosts[2].cpuLevel].wordBound[0].mem = 7 }, "is too low for member"},
		{"bound of a block", func(c *Cluster) { c.pools["p"].cpuOnly.bins[c.Hosts[2].cpuLevel].blockBound[0].cpu = 7 }, "is too low for member"},
		{"idle", func(c *Cluster) { c.Hosts[0].unallocatedMilli++ }, "thousandths idle, counted"},
		{"hosts by free GPUs", func(c *Cluster) { c.Hosts[0].groups[0].indexes[0].counts[1] = 0 }, "1 hosts with 1 free GPUs, counted 0"},
		{"free GPUs of a rack", func(c *Cluster) { c.Hosts[0].groups[0].indexes[0].domain.free = 2 }, "a topology domain has 1 free GPUs, counted 2"},
		{"reserved GPU marked free", func(c *Cluster) { c.GPUs[2].Reserved = true }, "free bit is true"},
		{"lost reservation, GPU in use", func(c *Cluster) {
			c.Reserve(work.Part{Host: 0, Slices: []work.Slice{{GPU: 1}}})
			c.GPUs[1].Reserved = false
		}, "1 is missing from bin"},
		{"lost reservation, free GPU", func(c *Cluster) {
			c.Reserve(work.Part{Host: 0, Slices: []work.Slice{{GPU: 2}}})
			c.GPUs[2].Reserved = false
		}, "free bit is false"},
		{"reserved CPU", func(c *Cluster) { c.Hosts[0].reserved.cpu++ }, "has 8001 mCPU"},
		{"negative reserved CPU", func(c *Cluster) { c.Hosts[2].reserved.cpu-- }, "has 7999 mCPU"},
		{"CPU", func(c *Cluster) { c.Hosts[1].FreeCPUMilli = -1 }, "with -1 mCPU"},
		{"memory of a host", func(c *Cluster) { c.Hosts[2].FreeMemMiB = 2000 }, "2000 MiB free"},
		{"count of free GPUs", func(c *Cluster) { index(c, "H100-80GB").free++ }, "the index counts 2, 1 and 3"},
		{"count of usable GPUs", func(c *Cluster) { index(c, "T4").usable-- }, "the index counts 0, 0 and 0"},
		{"count of partitioned GPUs", func(c *Cluster) { index(c, "H100-80GB").partitioned = 0 }, "the index counts 1, 0 and 3"},
		{"count of hosts with a model", func(c *Cluster) { index(c, "T4").hostCount++ }, "has 1 hosts with T4, counted 2"},
		{"count of hosts", func(c *Cluster) { c.Hosts[0].usableShape.usableHostCount-- }, "has 1 hosts of a shape, 1 usable; the index counts 1 and 0"},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := inUse(t)
			x.mutate(c)
			if err := c.Check(); err == nil || !strings.Contains(err.Error(), x.want) {
				t.Errorf("got %v, wanted %q", err, x.want)
			}
		})
	}
}

// TestWhySentences checks the sentences against what inUse holds.
func TestWhySentences(t *testing.T) {
	for _, x := range []struct {
		name    string
		tenant  string
		request work.Request
		code    work.Code
		want    string
	}{
		{"one host", "a", work.Request{GPUs: 2, Models: []string{"H100-80GB"}}, work.WaitGPUs,
			"needs 2 whole GPUs of model H100-80GB; H100-80GB: 1 of 3 GPUs free, at most 1 on one host"},
		{"two models", "a", work.Request{GPUs: 1, Members: 2}, work.WaitGPUs,
			"needs 2 members of 1 whole GPU; T4: 0 of 1 GPUs free, at most 0 on one host; H100-80GB: 1 of 3 GPUs free, at most 1 on one host"},
		{"share of another tenant's GPU", "b", work.Request{Milli: 300, Models: []string{"T4"}}, work.WaitGPUs,
			"needs 0.3 GPU of model T4; T4: it takes 30% and 4.5GiB, and it fits on none of the 1 GPUs (0 free) alongside this tenant's tasks, and without MIG a GPU is not shared between tenants"},
		{"gang of slices", "a", work.Request{Profile: "3g.40gb", Members: 4}, work.WaitGPUs,
			"needs 4 members of 3g.40gb; H100-80GB: it takes 3g.40gb, and its 3 GPUs (1 free, 1 partitioned) cannot fit all 4 members"},
		{"CPU beside the tenant's own share", "a", work.Request{Milli: 300, Models: []string{"T4"}, CPUMilli: 7500}, work.WaitCPUOrMemory,
			"needs 0.3 GPU of model T4 with 7.5 CPUs on one host; GPUs are free, but no host with them has that much free CPU and memory"},
		{"exceeds every host", "a", work.Request{GPUs: 1, CPUMilli: 9000}, work.WaitNoFeasibleHost,
			"needs 1 whole GPU with 9 CPUs; that would not fit on the usable hosts of pool p even if they were empty: they are 1 host(s) of 3 × H100-80GB, 8 CPUs, 1GiB; 1 host(s) of 1 × T4, 8 CPUs, 1GiB; 1 host(s) of no GPU, 8 CPUs, 1GiB"},
		{"no such model", "a", work.Request{GPUs: 1, Models: []string{"B200"}}, work.WaitNoFeasibleHost, "needs 1 whole GPU of model B200; pool p has only H100-80GB, T4"},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := inUse(t)
			if c.Find(Query{Pool: "p", Tenant: x.tenant, Request: x.request}) != nil {
				t.Fatal("Find returned a placement, want none")
			}
			if got := c.WhyNoFit("p", x.tenant, x.request); got.Code != x.code || got.Msg != x.want {
				t.Errorf("got  %s %s\nwant %s %s", got.Code, got.Msg, x.code, x.want)
			}
		})
	}
}
