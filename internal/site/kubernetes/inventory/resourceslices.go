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

// NVIDIA's DRA driver publishes a device for each whole GPU and each MIG instance. Where it makes
// instances on demand, it publishes one for each profile at each place. Those overlap.

// device is what is kept of one: a node has hundreds, of kilobytes each.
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
					if x.units++; x.start < 0 || n < x.start {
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
	slices map[string]resourceSlice
	cards  []*card
	spots  map[string]spot   // by the names of devices
	names  map[string]string // of the devices that the pool chooses, by what it calls them (deviceOf)
}

type resourceSlice struct {
	pool    resourcev1.ResourcePool
	devices []device
}

// card is a GPU that is published.
type card struct {
	id    string
	model gpu.Model
	share bool   // it is one of several replicas of a GPU
	exact bool   // the pool chooses its devices; else the scheduler does, and the pool counts
	taint string // as of a device
}

// spot is what a device takes of its GPU.
type spot struct {
	*card
	mask  gpu.Mask
	whole bool   // it is a GPU, not a MIG instance
	given string // what the pool calls it; "" = the pool never chooses it
}

const allOfIt = ^gpu.Mask(0)

// SeeSlice takes in what a DRA driver publishes of a node.
func (inv *Inventory) SeeSlice(s *resourcev1.ResourceSlice, gone bool) {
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
	if p.slices[s.Name] = (resourceSlice{s.Spec.Pool, devicesIn(s)}); gone {
		delete(p.slices, s.Name)
	}
	s.Spec.Devices, s.Spec.SharedCounters = nil, nil // the watch keeps it, and tells only of its end
	p.read(name, inv.exactDevices)
	if n := inv.byName[name]; n != nil {
		inv.setNode(cmp.Or(n.told, n.Node), false)
	} else if len(p.slices) == 0 {
		delete(inv.published, name)
	}
}

// read makes out which GPUs there are. What is being written anew is as before until it is complete.
// When all is gone, as while the driver is replaced, the GPUs are still the node's, and not offered.
func (p *published) read(node string, exact bool) {
	var last resourcev1.ResourcePool
	var devices []device
	var read int64
	for _, s := range p.slices { // order: sums
		if read == 0 || s.pool.Generation > last.Generation {
			last, devices, read = s.pool, nil, 0
		}
		if s.pool.Generation == last.Generation {
			devices, read = append(devices, s.devices...), read+1
		}
	}
	switch {
	case read == 0:
		for _, k := range p.cards {
			k.taint = "the DRA driver on its node publishes no devices"
		}
		return
	case read < last.ResourceSliceCount:
		return
	}
	slices.SortFunc(devices, func(a, b device) int { return cmp.Compare(a.name, b.name) })
	of := map[string][]device{}
	for _, d := range devices {
		of[d.gpu] = append(of[d.gpu], d)
	}
	p.cards, p.spots, p.names = nil, map[string]spot{}, map[string]string{}
	counted := 0
	for _, d := range devices {
		if d != of[d.gpu][0] {
			continue
		}
		if d.shares > 1 { // as with the device plugin's time-slicing, each share counts as a GPU
			for range d.shares {
				p.add(&card{id: DeviceID(node, "share-"+strconv.Itoa(len(p.cards))), share: true}, of[d.gpu][:1])
			}
			continue
		}
		number, _, _ := strings.Cut(strings.TrimPrefix(d.name, "gpu-"), "-mig-")
		if d.profile != "" {
			number = "mig-" + number
		} else if !exact {
			number, counted = strconv.Itoa(counted), counted+1
		}
		p.add(&card{id: DeviceID(node, number), exact: exact || d.profile != ""}, of[d.gpu])
	}
}

// add takes in a GPU with its devices. If it can be had whole, that is the first. A GPU whose
// instances are not understood is left to the scheduler.
func (p *published) add(k *card, all []device) {
	if k.model = modelOf(all, k.exact); k.model.Key == "" {
		return
	}
	p.cards = append(p.cards, k)
	met := map[string]int{}
	for _, d := range all {
		at := spot{card: k, mask: allOfIt, whole: d.profile == ""}
		switch profile, known := k.model.Profile(d.profile); {
		case d.profile == "" && k.exact:
			at.given = k.id
		case known && k.model.CutByOthers():
			if !k.model.OnDemand { // any place will do for one that stands, as none overlap
				d.start = profile.Starts[met[d.profile]]
				met[d.profile]++
			}
			if slices.Contains(profile.Starts, d.start) {
				at.mask, at.given = profile.Mask(d.start), fmt.Sprintf("%s/%s/%d", k.id, d.profile, d.start)
			}
		}
		if p.spots[d.name] = at; at.given != "" {
			p.names[at.given] = d.name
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
		m = withPlaces(withProfiles(m, memory), all)
	}
	made, can := m.CutOnDemand(whole, func(profile string, start int) bool {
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
	if cut, _ := m.CutAs(instances, 1); len(cut) == 1 && first.start < 0 {
		return cut[0]
	}
	return gpu.Model{}
}

// join gives a node its GPUs, as if the device plugin told of them.
func (p *published) join(n *node) {
	with := *n.Node
	n.told, n.Node = n.Node, &with
	has, offers := podinfo.Asks{}, podinfo.Asks{}
	for _, k := range p.cards {
		can := podCapabilities()
		if k.share {
			n.host.Sharing, can.NoMultiGPU = gpu.SharingReplicas, replicasMayRepeat
		}
		n.host.GPUs, n.models[k.model.Key] = append(n.host.GPUs, gpu.GPUInfo{ID: k.id, Model: k.model.Key, Capabilities: can}), k.model
		for _, r := range resourcesOf(n, k.model) {
			if has[r]++; k.exact || k.taint == "" { // see closedCards
				offers[r]++
			}
		}
	}
	with.Status.Capacity, with.Status.Allocatable = has.Beside(with.Status.Capacity), offers.Beside(with.Status.Allocatable)
}

// closedCards has each GPU of a node whose devices the pool chooses, and why it cannot be had; "" =
// it can. The caller holds the lock.
func (inv *Inventory) closedCards(n *node) map[string]string {
	p := inv.published[n.Name]
	if n.told == nil || len(p.names) == 0 {
		return nil
	}
	out := map[string]string{}
	for _, k := range p.cards {
		if k.exact {
			out[k.id] = k.taint
		}
	}
	for _, name := range slices.Sorted(maps.Keys(inv.allocated[n.Name])) {
		a := inv.allocated[n.Name][name]
		for _, d := range a.devices {
			if at, known := p.spots[d]; known && at.exact && !inv.forRoom(a) && (!inv.ours(a, n.Name) || !inv.held(at.given)) {
				out[at.id] = "the ResourceClaim " + name + " has " + d + ", which gpupool did not assign to it"
			}
		}
	}
	return out
}
