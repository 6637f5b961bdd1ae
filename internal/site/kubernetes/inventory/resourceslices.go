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
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// NVIDIA's DRA driver publishes a device for each whole GPU and each MIG instance. If it creates
// instances on demand, it publishes one for each profile at each placement, and those overlap.

// device is the cached part of a published device. A node publishes hundreds, of several kilobytes each.
type device struct {
	name    string // gpu-3, or gpu-3-mig-1g10gb-19-4
	gpu     string // UUID of the GPU that it is, or is a part of
	product string
	memMiB  int64
	profile string // "" = a whole GPU
	start   int    // of an instance that is made on demand; else -1
	units   int    // the memory slices that such an instance takes
	shares  int    // claims that may have a whole GPU at once, with the driver's ConsumableShares; else 0
	taint   string // why it is not offered; "" = it is
}

// maxShares bounds the replicas that stand for one shared GPU.
const maxShares = 64

func devicesIn(s *resourcev1.ResourceSlice) (out []device) {
	for _, d := range s.Spec.Devices {
		text := func(name resourcev1.QualifiedName) string { return *cmp.Or(d.Attributes[name].StringValue, new("")) }
		if text("type") != "gpu" && text("profile") == "" {
			continue
		}
		memory := d.Capacity["memory"].Value
		x := device{
			name: d.Name, gpu: cmp.Or(text("parentUUID"), text("uuid"), d.Name), product: text("productName"),
			memMiB: memory.Value() >> 20, profile: text("profile"), start: -1,
		}
		if shares := d.Capacity["shares"].Value; x.profile == "" && *cmp.Or(d.AllowMultipleAllocations, new(false)) {
			x.shares = int(min(shares.Value(), maxShares))
		}
		for _, uses := range d.ConsumesCounters {
			for counter := range uses.Counters { // order: the least counts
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
				x.taint = "the device " + d.Name + " has the taint " + t.Key
			}
		}
		out = append(out, x)
	}
	return out
}

// published are the GPUs of a node in ResourceSlices.
type published struct {
	slices     map[string]resourceSlice
	gpus       []*draGPU
	footprints map[string]footprint // by the names of devices
	names      map[string]string    // the driver's names of the devices that gpupool chooses, by deviceOf
}

type resourceSlice struct {
	pool    resourcev1.ResourcePool
	devices []device
}

// draGPU is a GPU in a ResourceSlice.
type draGPU struct {
	id    string
	model gpu.Model
	share bool   // it is one of several replicas of a GPU
	exact bool   // gpupool chooses its devices; otherwise kube-scheduler does, and gpupool only counts
	taint string // as of a device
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
	p := inv.published[name]
	if p == nil {
		p = &published{slices: map[string]resourceSlice{}}
		inv.published[name] = p
	}
	p.slices[s.Name] = (resourceSlice{s.Spec.Pool, devicesIn(s)})
	if gone {
		delete(p.slices, s.Name)
	}
	s.Spec.Devices, s.Spec.SharedCounters = nil, nil // The informer caches it, and only its deletion needs the cached copy.
	p.rebuild(name, inv.exactDevices)
	if n := inv.byName[name]; n != nil {
		inv.setNode(cmp.Or(n.original, n.Node), false)
	} else if len(p.slices) == 0 {
		delete(inv.published, name)
	}
}

// rebuild derives a node's GPUs from its slices. An incomplete generation changes nothing. If all
// slices are gone, as during an upgrade of the driver, the node keeps its GPUs but offers none.
func (p *published) rebuild(node string, exact bool) {
	var last resourcev1.ResourcePool
	var devices []device
	var read int64
	for _, s := range p.slices { // order: sums
		if read == 0 || s.pool.Generation > last.Generation {
			last = s.pool
			devices = nil
			read = 0
		}
		if s.pool.Generation == last.Generation {
			devices = append(devices, s.devices...)
			read = read + 1
		}
	}
	switch {
	case read == 0:
		for _, k := range p.gpus {
			k.taint = "the DRA driver on its node publishes no devices"
		}
		return
	case read < last.ResourceSliceCount:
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
	counted := 0
	for _, d := range devices {
		if d != byGPU[d.gpu][0] {
			continue
		}
		if d.shares > 1 { // as with the device plugin's time-slicing, each share counts as a GPU
			for range d.shares {
				p.add(&draGPU{id: DeviceID(node, "share-"+strconv.Itoa(len(p.gpus))), share: true}, byGPU[d.gpu][:1])
			}
			continue
		}
		number, _, _ := strings.Cut(strings.TrimPrefix(d.name, "gpu-"), "-mig-")
		if d.profile != "" {
			number = "mig-" + number
		} else if !exact {
			number, counted = strconv.Itoa(counted), counted+1
		}
		p.add(&draGPU{id: DeviceID(node, number), exact: exact || d.profile != ""}, byGPU[d.gpu])
	}
}

// add records a GPU with its devices, of which the whole GPU, if offered, is the first. A GPU whose
// instances are not understood is left to kube-scheduler.
func (p *published) add(k *draGPU, all []device) {
	k.model = modelOf(all, k.exact)
	if k.model.Key == "" {
		return
	}
	p.gpus = append(p.gpus, k)
	seen := map[string]int{}
	for _, d := range all {
		at := footprint{draGPU: k, mask: wholeMask, whole: d.profile == ""}
		switch profile, known := k.model.Profile(d.profile); {
		case d.profile == "" && k.exact:
			at.deviceID = k.id
		case known && k.model.ExternallyPartitioned():
			if !k.model.OnDemand { // Static instances never overlap, so any placement will do.
				d.start = profile.Starts[seen[d.profile]]
				seen[d.profile]++
			}
			if slices.Contains(profile.Starts, d.start) {
				at.mask = profile.Mask(d.start)
				at.deviceID = fmt.Sprintf("%s/%s/%d", k.id, d.profile, d.start)
			}
		}
		p.footprints[d.name] = at
		if at.deviceID != "" {
			p.names[at.deviceID] = d.name
		}
		k.taint = cmp.Or(k.taint, d.taint)
	}
}

// modelOf is the model of a GPU with these devices. It has no key if it is not known.
func modelOf(all []device, exact bool) gpu.Model {
	first := all[0]
	m, whole := nvidia.ModelNamed(first.product, first.memMiB), first.profile == ""
	memory := map[string]int64{}
	for _, d := range all {
		if d.profile != "" {
			memory[d.profile] = d.memMiB
		}
	}
	if !whole {
		m = boardOfInstance(first.product, first.profile)
	}
	if len(memory) > 0 {
		m = withPlacements(withProfiles(m, memory), all)
	}
	made, can := m.PartitionedOnDemand(whole, func(profile string, start int) bool {
		return slices.ContainsFunc(all, func(d device) bool { return d.profile == profile && d.start == start })
	})
	switch {
	case can && exact && len(made.Profiles) > 0:
		return made
	case whole:
		return nvidia.ModelNamed(first.product, first.memMiB)
	}
	instances := map[string]int{}
	for _, d := range all {
		instances[d.profile]++
	}
	if cut, _ := m.StaticLayouts(instances, 1); len(cut) == 1 && first.start < 0 {
		return cut[0]
	}
	return gpu.Model{}
}

// addTo adds the published GPUs to a node, as if a device plugin had reported them.
func (p *published) addTo(n *node) {
	with := *n.Node
	n.original, n.Node = n.Node, &with
	has, offers := podinfo.GPUCounts{}, podinfo.GPUCounts{}
	for _, k := range p.gpus {
		can := podCapabilities()
		if k.share {
			n.host.Sharing, can.NoMultiGPU = gpu.SharingReplicas, replicasMayRepeat
		}
		n.host.GPUs = append(n.host.GPUs, gpu.GPUInfo{ID: k.id, Model: k.model.Key, Capabilities: can})
		n.models[k.model.Key] = k.model
		for _, r := range resourcesOf(n, k.model) {
			has[r]++
			if k.exact || k.taint == "" { // see exactGPUs
				offers[r]++
			}
		}
	}
	with.Status.Capacity = has.AddedTo(with.Status.Capacity)
	with.Status.Allocatable = offers.AddedTo(with.Status.Allocatable)
}

// exactGPUs maps each GPU of a node whose devices gpupool chooses to the reason that it is
// unavailable, or to "". The caller holds the lock.
func (inv *Inventory) exactGPUs(n *node) map[string]string {
	p := inv.published[n.Name]
	if n.original == nil || len(p.names) == 0 {
		return nil
	}
	out := map[string]string{}
	for _, k := range p.gpus {
		if k.exact {
			out[k.id] = k.taint
		}
	}
	for _, name := range slices.Sorted(maps.Keys(inv.allocated[n.Name])) {
		a := inv.allocated[n.Name][name]
		for _, d := range a.devices {
			if at, known := p.footprints[d]; known && at.exact && (!inv.isAccounted(a, n.Name) || !inv.isAssigned(at.deviceID)) {
				out[at.id] = "the ResourceClaim " + name + " has " + d + ", which gpupool did not assign to it"
			}
		}
	}
	return out
}
