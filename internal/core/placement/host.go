package placement

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// CheckHost returns an error if a host cannot be added or updated with the given inventory.
func (c *Cluster) CheckHost(h gpu.HostInfo) error {
	if h.Name == "" || h.CPUMilli < 0 || h.MemMiB < 0 {
		return fmt.Errorf("host %q: expected a name and no negative CPU or memory", h.Name)
	}
	perModel := map[string]int{}
	seen := map[string]bool{}
	for _, g := range h.GPUs {
		if i, _ := c.Model(g.Model); i < 0 {
			return fmt.Errorf("host %s: GPU %s has model %q, which is not known", h.Name, g.ID, g.Model)
		}
		existing := c.GPUByID(g.ID)
		if g.ID == "" || seen[g.ID] ||
			existing != nil && c.Hosts[existing.Host].Info.Name != h.Name { // Another host has this GPU.
			return fmt.Errorf("host %s: GPU id %q is empty or known already", h.Name, g.ID)
		}
		seen[g.ID] = true
		perModel[g.Model]++
		if perModel[g.Model] > work.MaxGPUsPerMember {
			return fmt.Errorf("host %s: more than %d GPUs of one model", h.Name, work.MaxGPUsPerMember)
		}
	}
	return nil
}

// AddHost adds a host and its GPUs under the next unused numbers. The host is not schedulable until
// SetUsable is called. CheckHost must have accepted it.
func (c *Cluster) AddHost(info gpu.HostInfo, pool string) *Host {
	n := len(c.Hosts)
	gpus := make([]int, len(info.GPUs))
	for i := range gpus {
		gpus[i] = len(c.GPUs) + i
	}
	c.SetHost(n, info, pool, gpus)
	return c.Hosts[n]
}

// SetPool moves a host to another pool.
func (c *Cluster) SetPool(n int, pool string) {
	h := c.Hosts[n]
	c.SetHost(n, h.Info, pool, h.GPUs)
}

// SetHost replaces the inventory of host number n. A host's number is its index in c.Hosts, and a GPU's number is its
// index in c.GPUs. gpus[i] is the number for info.GPUs[i].
//
// Allocations on the GPUs that remain are kept, and the other GPUs must have none. An inventory without a name removes
// the host. The numbers of removed hosts and GPUs can be reused.
func (c *Cluster) SetHost(n int, info gpu.HostInfo, pool string, gpus []int) {
	for len(c.Hosts) <= n {
		h := &Host{Number: len(c.Hosts), pool: c.ensurePool("")}
		c.Hosts = append(c.Hosts, h)
	}
	h := c.Hosts[n]
	c.changeHost(h, func() {
		// The pool counts its hosts by shape (CPU, memory and GPUs) and by GPU model. Subtract the old inventory from
		// those counts, and add the new one below.
		if h.shape != nil {
			h.shape.hostCount--
		}
		for i := range h.groups {
			h.pool.byModel[h.groups[i].model].hostCount--
		}
		h.Pool = pool
		c.setInventory(h, info, gpus)
		c.linkIndexes(h)
		h.shape = h.pool.ensureShape(c, h, true) // true: include GPUs that are out of service
		h.shape.hostCount++
	})
	h.pool.shapes = slices.DeleteFunc(h.pool.shapes, func(s *hostShape) bool { return s.hostCount+s.usableHostCount == 0 })
}

// setInventory sets the CPU, memory and GPUs of a host. Call it inside changeHost, which takes the host out of the
// search index during the change.
func (c *Cluster) setInventory(h *Host, info gpu.HostInfo, gpus []int) {
	delete(c.byName, h.Info.Name)
	if info.Name != "" {
		c.byName[info.Name] = h
	}

	h.FreeCPUMilli += info.CPUMilli - h.total.cpu // It becomes negative if the host shrinks below its allocations.
	h.FreeMemMiB += info.MemMiB - h.total.mem
	h.total = resources{info.CPUMilli, info.MemMiB}
	h.cpuLevel = cpuLevelOf(h.FreeCPUMilli)
	h.generation++

	// Remove each old GPU whose number is no longer listed, or now belongs to a different device.
	for _, k := range h.GPUs {
		g := c.GPUs[k]
		if i := slices.Index(gpus, k); i < 0 || !info.GPUs[i].Same(gpu.GPUInfo{ID: g.ID, Model: g.Model}) {
			delete(c.byID, g.ID)
			c.GPUs[k] = removedGPU(k)
		}
	}
	h.Info = info
	h.GPUs = slices.Clone(gpus)

	// Rebuild the device groups. Each holds the host's GPUs with the same model and capabilities.
	h.groups = nil
	var domains [][]string // each GPU's NVLink domain, by device group
	for i, gi := range info.GPUs {
		m := c.ensureModelVariant(gi)
		groupIndex := slices.IndexFunc(h.groups, func(dg deviceGroup) bool { return dg.model == m })
		if groupIndex < 0 {
			groupIndex = len(h.groups)
			h.groups = append(h.groups, deviceGroup{model: m})
			domains = append(domains, nil)
		}
		for len(c.GPUs) <= gpus[i] {
			c.GPUs = append(c.GPUs, removedGPU(len(c.GPUs)))
		}
		g := c.GPUs[gpus[i]]
		if g.Removed() { // The number is unused, so this is a new GPU.
			*g = GPU{Number: g.Number, ID: gi.ID, Model: gi.Model, Host: h.Number, Health: gpu.HealthOK, Mode: gpu.ModeFree}
			c.byID[gi.ID] = g
		}
		g.baseModel, _ = c.Model(gi.Model)
		g.model = m
		g.group = groupIndex
		g.slot = len(h.groups[groupIndex].gpus)
		h.groups[groupIndex].gpus = append(h.groups[groupIndex].gpus, g.Number)
		domains[groupIndex] = append(domains[groupIndex], gi.NVLink)
	}
	for i := range h.groups {
		h.groups[i].nvlinks = nvlinkMasks(domains[i])
	}
}

// removedGPU returns the placeholder for an unused GPU number.
func removedGPU(n int) *GPU { return &GPU{Number: n, Health: gpu.HealthBroken, Mode: gpu.ModeFree} }

// Removed reports whether the GPU was removed, so that its number is unused.
func (g *GPU) Removed() bool { return g.ID == "" }

// Removed reports whether the host was removed, so that its number is unused.
func (h *Host) Removed() bool { return h.Info.Name == "" }

// UnusedGPUNumbers returns the n lowest GPU numbers that are unused or listed in released.
func (c *Cluster) UnusedGPUNumbers(n int, released []int) (out []int) {
	for i := 0; len(out) < n; i++ {
		if i >= len(c.GPUs) || c.GPUs[i].Removed() || slices.Contains(released, i) {
			out = append(out, i)
		}
	}
	return out
}

// HostEmpty reports whether nothing is allocated or reserved on a host.
func (c *Cluster) HostEmpty(n int) bool {
	h := c.Hosts[n]
	return h.available() == h.total &&
		h.reserved == resources{} &&
		!slices.ContainsFunc(h.GPUs, func(k int) bool { return !c.GPUs[k].IsFree() })
}

// IsFree reports whether the GPU is neither allocated nor reserved.
func (g *GPU) IsFree() bool { return g.IsUnallocated() && !g.Reserved }
