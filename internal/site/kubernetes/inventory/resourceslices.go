package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	resourcev1 "k8s.io/api/resource/v1"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// NVIDIA's DRA driver publishes a device for each whole GPU and each MIG instance. If it creates
// instances on demand, it publishes one for each profile at each placement, and those overlap.
//
// This file groups those devices by physical GPU, and records which memory slices each occupies (its footprint). For
// example, gpu-3 occupies all of GPU 3, and so conflicts with gpu-3-mig-1g10gb-19-4, which occupies its slice 4.
//
// "Pool" has two meanings here. draPool is a DRA resource pool. In gpupoolChoosesDevices it means gpupool, which then picks
// the exact device for a pod instead of leaving that to kube-scheduler.

// device is the cached part of a published device. A node publishes hundreds, of several kilobytes each.
type device struct {
	name              string // gpu-3, or gpu-3-mig-1g10gb-19-4
	gpu               string // UUID of the physical GPU
	product           string
	memMiB            int64
	profile           string // "" = a whole GPU
	start             int    // first memory slice of an on-demand MIG instance; else -1
	units             int    // the memory slices that such an instance takes
	shares            int    // claims that may have a whole GPU at once, with the driver's ConsumableShares; else 0
	unavailableReason string // "" if the device is available
}

// maxShares bounds the replicas that stand for one shared GPU.
const maxShares = 64

// devicesIn returns the whole GPUs and MIG instances of a ResourceSlice.
func devicesIn(s *resourcev1.ResourceSlice) (out []device) {
	for _, d := range s.Spec.Devices {
		attribute := func(name resourcev1.QualifiedName) string { return *cmp.Or(d.Attributes[name].StringValue, new("")) }
		if attribute("type") != "gpu" && attribute("profile") == "" {
			continue
		}
		memory := d.Capacity["memory"].Value
		x := device{
			name:    d.Name,
			gpu:     cmp.Or(attribute("parentUUID"), attribute("uuid"), d.Name),
			product: attribute("productName"),
			memMiB:  memory.Value() >> 20,
			profile: attribute("profile"),
			start:   -1,
		}
		if shares := d.Capacity["shares"].Value; x.profile == "" && *cmp.Or(d.AllowMultipleAllocations, new(false)) {
			x.shares = int(min(shares.Value(), maxShares))
		}
		// An on-demand instance consumes one counter named memory-slice-N for each memory slice that it occupies.
		for _, consumption := range d.ConsumesCounters {
			for counter := range consumption.Counters { // map order is irrelevant: a count and a minimum
				if n, err := strconv.Atoi(strings.TrimPrefix(counter, "memory-slice-")); err == nil {
					x.units++
					if x.start < 0 || n < x.start {
						x.start = n
					}
				}
			}
		}
		for _, t := range d.Taints {
			if t.Effect != resourcev1.DeviceTaintEffectNone {
				x.unavailableReason = "the device " + d.Name + " has the taint " + t.Key
			}
		}
		out = append(out, x)
	}
	return out
}

// draPool holds the GPUs that one node publishes in ResourceSlices.
type draPool struct {
	slices     map[string]resourceSlice
	gpus       []*draGPU
	footprints map[string]footprint // by the names of devices
	names      map[string]string    // device ID (see deviceOf) to DRA device name, for devices that gpupool chooses
	chosen     []string             // the IDs of all GPUs whose devices gpupool has ever been able to choose
}

type resourceSlice struct {
	pool    resourcev1.ResourcePool
	devices []device
}

// draGPU is a GPU in a ResourceSlice.
type draGPU struct {
	id                    string
	model                 gpu.Model
	isReplica             bool   // it is one of several replicas of a GPU
	gpupoolChoosesDevices bool   // if false, kube-scheduler chooses them, and gpupool only counts
	unavailableReason     string // "" if all its devices are available
}

// footprint is the part of a GPU that a device occupies.
type footprint struct {
	*draGPU
	mask     gpu.Mask
	whole    bool   // it is a GPU, not a MIG instance
	deviceID string // as from deviceOf; empty if gpupool never chooses it
}

const wholeMask = ^gpu.Mask(0)

// UpdateResourceSlice records the latest state of a ResourceSlice.
func (inv *Inventory) UpdateResourceSlice(s *resourcev1.ResourceSlice, gone bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if s.Spec.Driver != podinfo.ClassGPU || s.Spec.NodeName == nil {
		return
	}
	name := *s.Spec.NodeName
	p := inv.draPools[name]
	if p == nil {
		p = &draPool{slices: map[string]resourceSlice{}}
		inv.draPools[name] = p
	}
	p.slices[s.Name] = (resourceSlice{s.Spec.Pool, devicesIn(s)})
	if gone {
		delete(p.slices, s.Name)
	}
	// Shrink s to save memory in the informer's cache. The cached copy is needed only to report its deletion.
	s.Spec.Devices, s.Spec.SharedCounters = nil, nil
	p.rebuild(name, inv.gpupoolChoosesDevices)
	if n := inv.byName[name]; n != nil {
		// Rebuild the node from the Node object as it was before addTo added GPUs to it.
		inv.setNode(cmp.Or(n.nodeBeforeDRA, n.Node), false /* gone */)
	} else if len(p.slices) == 0 {
		delete(inv.draPools, name)
	}
}

// rebuild derives a node's GPUs from its slices. An incomplete generation changes nothing. If all
// slices are gone, as during an upgrade of the driver, the node keeps its GPUs but offers none.
// If gpupoolChoosesDevices is false, kube-scheduler chooses whole GPUs, and gpupool chooses only among MIG instances.
func (p *draPool) rebuild(node string, gpupoolChoosesDevices bool) {
	// Collect the devices of the pool's newest generation, which may span several ResourceSlices.
	var newest resourcev1.ResourcePool
	var devices []device
	var sliceCount int64
	for _, s := range p.slices { // map order is irrelevant: sums
		if sliceCount == 0 || s.pool.Generation > newest.Generation {
			newest = s.pool
			devices = nil
			sliceCount = 0
		}
		if s.pool.Generation == newest.Generation {
			devices = append(devices, s.devices...)
			sliceCount++
		}
	}
	switch {
	case sliceCount == 0:
		for _, g := range p.gpus {
			g.unavailableReason = "the DRA driver on its node publishes no devices"
		}
		return
	case sliceCount < newest.ResourceSliceCount:
		return
	}

	slices.SortFunc(devices, func(a, b device) int { return cmp.Compare(a.name, b.name) })
	byGPU := map[string][]device{}
	for _, d := range devices {
		byGPU[d.gpu] = append(byGPU[d.gpu], d)
	}

	p.gpus = nil
	p.footprints = map[string]footprint{}
	p.names = map[string]string{}
	nextIndex := 0
	for _, d := range devices {
		if d != byGPU[d.gpu][0] { // Handle each GPU once, at its first device.
			continue
		}
		if d.shares > 1 { // as with the device plugin's time-slicing, each share counts as a GPU
			for range d.shares {
				p.add(&draGPU{id: DeviceID(node, "share-"+strconv.Itoa(len(p.gpus))), isReplica: true}, byGPU[d.gpu][:1])
			}
			continue
		}
		// A GPU keeps the driver's number if gpupool chooses its devices: gpu-3 becomes NODE/3, or NODE/mig-3 if it has
		// only MIG instances. GPUs that gpupool only counts are numbered from 0.
		number, _, _ := strings.Cut(strings.TrimPrefix(d.name, "gpu-"), "-mig-")
		if d.profile != "" {
			number = "mig-" + number
		} else if !gpupoolChoosesDevices {
			number = strconv.Itoa(nextIndex)
			nextIndex++
		}
		p.add(&draGPU{id: DeviceID(node, number), gpupoolChoosesDevices: gpupoolChoosesDevices || d.profile != ""}, byGPU[d.gpu])
	}
}

// add records a GPU with its devices, of which the whole GPU, if offered, is the first. A GPU whose
// instances are not understood is left to kube-scheduler.
func (p *draPool) add(g *draGPU, devices []device) {
	g.model = modelOf(devices, g.gpupoolChoosesDevices)
	if g.model.Key == "" {
		return
	}
	p.gpus = append(p.gpus, g)
	if g.gpupoolChoosesDevices && !slices.Contains(p.chosen, g.id) {
		p.chosen = append(p.chosen, g.id)
	}
	seen := map[string]int{} // static instances so far, by profile
	for _, d := range devices {
		fp := footprint{draGPU: g, mask: wholeMask, whole: d.profile == ""}
		switch profile, known := g.model.Profile(d.profile); {
		case d.profile == "" && g.gpupoolChoosesDevices:
			fp.deviceID = g.id
		case known && g.model.ExternallyPartitioned():
			if !g.model.OnDemand { // Static instances never overlap, so any placement will do.
				d.start = profile.Starts[seen[d.profile]]
				seen[d.profile]++
			}
			if slices.Contains(profile.Starts, d.start) {
				fp.mask = profile.Mask(d.start)
				fp.deviceID = fmt.Sprintf("%s/%s/%d", g.id, d.profile, d.start)
			}
		}
		p.footprints[d.name] = fp
		if fp.deviceID != "" {
			p.names[fp.deviceID] = d.name
		}
		g.unavailableReason = cmp.Or(g.unavailableReason, d.unavailableReason)
	}
}

// modelOf returns the model of the GPU that has these devices. The result's Key is empty if the model cannot be
// determined.
//
// It tries three kinds of GPU in order:
//  1. a GPU that is partitioned on demand, but only if gpupool chooses its devices;
//  2. a whole GPU;
//  3. a GPU with a static MIG layout.
func modelOf(devices []device, gpupoolChoosesDevices bool) gpu.Model {
	first := devices[0]
	m, whole := nvidia.ModelNamed(first.product, first.memMiB), first.profile == ""
	memory := map[string]int64{}
	for _, d := range devices {
		if d.profile != "" {
			memory[d.profile] = d.memMiB
		}
	}
	if !whole {
		m = boardOfInstance(first.product, first.profile)
	}
	if len(memory) > 0 {
		m = withPlacements(withProfiles(m, memory), devices)
	}

	onDemand, ok := m.PartitionedOnDemand(whole, func(profile string, start int) bool {
		return slices.ContainsFunc(devices, func(d device) bool { return d.profile == profile && d.start == start })
	})
	switch {
	case ok && gpupoolChoosesDevices && len(onDemand.Profiles) > 0:
		return onDemand
	case whole:
		return nvidia.ModelNamed(first.product, first.memMiB)
	}

	instances := map[string]int{}
	for _, d := range devices {
		instances[d.profile]++
	}
	if layouts, _ := m.StaticLayouts(instances, 1 /* gpus */); len(layouts) == 1 && first.start < 0 {
		return layouts[0]
	}
	return gpu.Model{}
}

// addTo adds the published GPUs to a node, as if a device plugin had reported them.
func (p *draPool) addTo(n *node) {
	// Change only a copy of the Node object, and keep the original in nodeBeforeDRA.
	augmented := *n.Node
	n.nodeBeforeDRA, n.Node = n.Node, &augmented
	capacity, allocatable := podinfo.GPUCounts{}, podinfo.GPUCounts{}
	for _, g := range p.gpus {
		capabilities := podCapabilities()
		if g.isReplica {
			n.host.Sharing, capabilities.NoMultiGPUReason = gpu.SharingReplicas, replicaNoMultiGPUReason
		}
		n.addGPU(g.id, g.model, capabilities)
		for _, r := range resourcesOf(n, g.model) {
			capacity[r]++
			// An unavailable GPU lowers the allocatable count only if kube-scheduler chooses the devices. Otherwise
			// poolChosenGPUProblems reports that particular GPU.
			if g.gpupoolChoosesDevices || g.unavailableReason == "" {
				allocatable[r]++
			}
		}
	}
	augmented.Status.Capacity = capacity.AddedTo(augmented.Status.Capacity)
	augmented.Status.Allocatable = allocatable.AddedTo(augmented.Status.Allocatable)
}

// withdrawnVerdicts lists the GPUs that the DRA driver has taken out of a complete set of slices, as broken. Only for
// those that gpupool chooses is it known which pod holds them. The caller holds the lock.
func (inv *Inventory) withdrawnVerdicts(n *node) (out []driver.Verdict) {
	if n.nodeBeforeDRA == nil {
		return nil
	}
	for _, id := range inv.draPools[n.Name].chosen {
		if !n.lists(id) {
			out = append(out, driver.Verdict{GPUID: id, Action: gpu.VerdictBroken, Reason: "the DRA driver no longer publishes it"})
		}
	}
	return out
}

// poolChosenGPUProblems maps each GPU of a node whose devices gpupool chooses to the reason that it is
// unavailable, or to "". The caller holds the lock.
func (inv *Inventory) poolChosenGPUProblems(n *node) map[string]string {
	p := inv.draPools[n.Name]
	if n.nodeBeforeDRA == nil || len(p.names) == 0 {
		return nil
	}
	out := map[string]string{}
	for _, g := range p.gpus {
		if g.gpupoolChoosesDevices {
			out[g.id] = g.unavailableReason
		}
	}
	// A GPU is also unavailable if a ResourceClaim holds one of its devices unexpectedly: gpupool's scheduler does not
	// count that claim, or has not assigned that device.
	for _, name := range slices.Sorted(maps.Keys(inv.allocated[n.Name])) {
		a := inv.allocated[n.Name][name]
		for _, d := range a.devices {
			if fp, known := p.footprints[d]; known && fp.gpupoolChoosesDevices &&
				(!inv.isAccounted(a, n.Name) || !inv.isAssigned(fp.deviceID)) {
				out[fp.id] = "the ResourceClaim " + name + " has " + d + ", which gpupool did not assign to it"
			}
		}
	}
	return out
}
