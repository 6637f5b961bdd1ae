package inventory

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// A node offers MIG instances either under one resource per profile, such as nvidia.com/mig-1g.10gb, or, with the
// device plugin's strategy "single", as nvidia.com/gpu. A GPU with a fixed MIG layout has a gpu.Model of its own, whose
// MIGOnlyBaseKey names the physical model. An empty MIGOnlyBaseKey therefore means that the GPU has no fixed layout.
//
// The device ID of a whole GPU is NODE/GPU, such as node1/3. That of a MIG instance has four parts,
// NODE/GPU/PROFILE/START, such as node1/mig-0/1g.10gb/4.

// productMIG separates the GPU's name from the profile in the product label.
const productMIG = "-MIG-"

// resourcesOf lists the resource names under which a node offers a GPU of model m.
func resourcesOf(n *node, m gpu.Model) (out []corev1.ResourceName) {
	// The GPU is not partitioned, or the node has no DRA devices and its device plugin uses the strategy "single".
	if !m.ExternallyPartitioned() ||
		n.nodeBeforeDRA == nil && strings.Contains(n.described.Labels[podinfo.LabelProduct], productMIG) {
		return []corev1.ResourceName{podinfo.ResourceGPU}
	}
	if m.MIGOnlyBaseKey == "" { // The GPU has no fixed MIG layout, so it is also available whole.
		out = append(out, podinfo.ResourceGPU)
	}
	for _, p := range m.Profiles {
		out = append(out, podinfo.ResourceOf(p.Name))
	}
	return out
}

// sliceExists reports whether a GPU of model m offers slice s, which is the whole GPU or a MIG instance.
func sliceExists(m gpu.Model, s work.Slice) bool {
	if s.Mode == gpu.ModeWhole {
		return m.MIGOnlyBaseKey == "" // Only a GPU without a fixed MIG layout is available whole.
	}
	p, known := m.Profile(s.Profile)
	return s.Mode == gpu.ModeMIG && m.ExternallyPartitioned() && known && slices.Contains(p.Starts, s.Start)
}

// deviceOf names a slice: a whole GPU by its ID, and a MIG instance as ID/PROFILE/START.
func deviceOf(s driver.Slice) string {
	if s.Mode == gpu.ModeWhole {
		return s.GPUID
	}
	return fmt.Sprintf("%s/%s/%d", s.GPUID, s.Profile, s.Start)
}

// countUnassigned counts the unassigned devices of resource r on one GPU. A GPU without a fixed MIG layout counts as a
// single device. Otherwise each of its instances that is offered as r counts as one.
func (inv *Inventory) countUnassigned(id string, m gpu.Model, r corev1.ResourceName) (n int) {
	if m.MIGOnlyBaseKey == "" {
		if inv.isAssigned(id) {
			return 0
		}
		return 1
	}
	for _, p := range m.Profiles {
		if r != podinfo.ResourceGPU && r != podinfo.ResourceOf(p.Name) {
			continue
		}
		for _, start := range p.Starts {
			if !inv.isAssigned(fmt.Sprintf("%s/%s/%d", id, p.Name, start)) {
				n++
			}
		}
	}
	return n
}

// LimitsFor returns the resource limits that request a member's devices.
func (inv *Inventory) LimitsFor(host string, devices []string) podinfo.GPUCounts {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	out := podinfo.GPUCounts{}
	for _, id := range devices {
		r := podinfo.ResourceGPU
		if parts := strings.Split(id, "/"); len(parts) == 4 { // It is a MIG instance, and parts[2] is its profile.
			if n := inv.byName[host]; n != nil && podinfo.Amount(n.Status.Capacity, podinfo.ResourceOf(parts[2])) > 0 {
				r = podinfo.ResourceOf(parts[2])
			}
		}
		out[r]++
	}
	return out
}

// countMIGModels counts the models of partitioned GPUs that could serve a request, under any
// resource name.
func (inv *Inventory) countMIGModels(r work.Request) int {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	r.Models = nil // Ignore the request's own restriction to certain models.
	seen := map[string]bool{}
	for _, n := range inv.byName { // map order is irrelevant: a set
		for key, m := range n.models { // map order is irrelevant: a set
			if m.ExternallyPartitioned() && !seen[key] && len(r.FractionalFits(m)) > 0 {
				seen[key] = true
			}
		}
	}
	return len(seen)
}

// modelsOffering looks up what resource r stands for on the eligible nodes. whole is true if it can be a whole GPU. mig
// lists the MIG-partitioned GPU models whose instances are offered as r, smallest first.
func (inv *Inventory) modelsOffering(r corev1.ResourceName, nodes Eligibility) (whole bool, mig []gpu.Model) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if r == podinfo.ResourceGPU && inv.migNodes == 0 { // as in most clusters
		return true, nil
	}
	for name, n := range inv.byName { // map order is irrelevant: they are sorted
		if !nodes.allows(name) {
			continue
		}
		for _, m := range n.models {
			switch {
			case !slices.Contains(resourcesOf(n, m), r): // This model is not offered as r.
			case m.MIGOnlyBaseKey == "" && r == podinfo.ResourceGPU: // It is offered as a whole GPU.
				whole = true
			case !slices.ContainsFunc(mig, func(o gpu.Model) bool { return o.Key == m.Key }):
				mig = append(mig, m)
			}
		}
	}
	slices.SortFunc(mig, func(a, b gpu.Model) int {
		return cmp.Or(cmp.Compare(a.Profiles[0].MemoryMiB, b.Profiles[0].MemoryMiB), cmp.Compare(a.Key, b.Key))
	})
	return whole, mig
}

// FreeResources lists the GPU resources that are free on some node, as the value of webhook.AnnotationFreeResources.
// Without MIG it is empty, since admission has no device size to choose.
func (inv *Inventory) FreeResources() string {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	var all []string
	for _, n := range inv.byName { // map order is irrelevant: sorted below
		if inv.migNodes == 0 || !isReady(n.Node) || inv.whyUnschedulable(n.Node) != "" {
			continue
		}
		for r := range podinfo.GPUsIn(n.Status.Allocatable) { // map order is irrelevant: sorted below
			if inv.freeGPUs(n, r) > 0 {
				all = append(all, string(r))
			}
		}
	}
	slices.Sort(all)
	return strings.Join(slices.Compact(all), ",")
}

// GPUOf returns the ID of the physical GPU for a device ID from deviceOf.
func GPUOf(device string) string {
	if parts := strings.Split(device, "/"); len(parts) == 4 {
		return DeviceID(parts[0], parts[1])
	}
	return device
}
