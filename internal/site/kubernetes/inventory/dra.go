package inventory

import (
	"fmt"
	"path"
	"slices"

	corev1 "k8s.io/api/core/v1"
	resourcev1 "k8s.io/api/resource/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// With NVIDIA's DRA driver in place of the device plugin, a node's GPUs are in ResourceSlices. Pods still request
// nvidia.com/gpu, or claim devices by a template. gpupool always chooses MIG instances itself. It chooses whole GPUs only
// if kubernetes.exact_devices is set. Otherwise kube-scheduler chooses those, and gpupool only counts them.

// allocation is the devices of a ResourceClaim, and the pods that it is reserved for.
type allocation struct {
	namespace            string
	devices              []string
	pods                 []resourcev1.ResourceClaimConsumerReference
	fromExtendedResource bool // kube-scheduler created it for a pod's nvidia.com/gpu limit, so only that limit is counted
}

// UpdateResourceClaim records which devices a claim has.
func (inv *Inventory) UpdateResourceClaim(claim *resourcev1.ResourceClaim, gone bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	name := claim.Namespace + "/" + claim.Name
	inv.latestClaimVersion.Store(max(inv.latestClaimVersion.Load(), podinfo.ParseCount(claim.ResourceVersion)))
	for _, nodeClaims := range inv.allocated { // map order is irrelevant: the iterations are independent
		delete(nodeClaims, name)
	}
	if gone || claim.Status.Allocation == nil {
		return
	}
	for _, d := range claim.Status.Allocation.Devices.Results {
		if d.Driver != podinfo.ClassGPU || d.AdminAccess != nil && *d.AdminAccess { // Admin access does not consume a device.
			continue
		}
		if inv.allocated[d.Pool] == nil { // The pool is named after its node.
			inv.allocated[d.Pool] = map[string]*allocation{}
		}
		a := inv.allocated[d.Pool][name]
		if a == nil {
			a = &allocation{
				namespace:            claim.Namespace,
				pods:                 claim.Status.ReservedFor,
				fromExtendedResource: claim.Annotations[resourcev1.ExtendedResourceClaimAnnotation] != "",
			}
			inv.allocated[d.Pool][name] = a
		}
		a.devices = append(a.devices, d.Device)
	}
}

// HasSeen reports whether the watch has delivered a claim's version, and so all changes of claims before it.
func (inv *Inventory) HasSeen(claim *resourcev1.ResourceClaim) bool {
	return inv.latestClaimVersion.Load() >= podinfo.ParseCount(claim.ResourceVersion)
}

// UsesDRA reports whether a node's GPUs are in ResourceSlices.
func (inv *Inventory) UsesDRA(node string) bool {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return inv.draPools[node] != nil
}

// isAccounted reports whether gpupool's scheduler already counts a claim's devices on a node as used. That includes the
// claims of managed pods that are gated or have just ended.
func (inv *Inventory) isAccounted(a *allocation, node string) bool {
	return slices.ContainsFunc(a.pods, func(r resourcev1.ResourceClaimConsumerReference) bool {
		o, managed := inv.memberByPod[r.UID] // o is zero while the pod is gated, or once it has ended.
		return managed && (o == work.Owner{} || inv.holdsDevices(o, node))
	})
}

// GPUsOfClaim counts the GPUs of a claim. For an ambiguous request it returns an upper bound: the largest alternative,
// a whole GPU for an unknown MIG profile, and a whole node for "all".
func (inv *Inventory) GPUsOfClaim(claim resourcev1.DeviceClaim) podinfo.ClaimedGPUs {
	out := podinfo.ClaimedGPUs{GPUs: podinfo.GPUCounts{}}
	for _, r := range claim.Requests {
		if resource := ResourceFor(r); resource != "" {
			out.GPUs[resource] += int(min(r.Exactly.Count, work.MaxGPUsPerMember))
			out.KubeSchedulerChooses = out.KubeSchedulerChooses || len(claim.Constraints) > 0
			continue
		}
		// A request has either alternatives (FirstAvailable) or one exact form, which is treated as the only alternative.
		choices, maxCount := r.FirstAvailable, 0
		if x := r.Exactly; x != nil && (x.AdminAccess == nil || !*x.AdminAccess) { // Admin access does not consume a device.
			choices = []resourcev1.DeviceSubRequest{{DeviceClassName: x.DeviceClassName, AllocationMode: x.AllocationMode, Count: x.Count}}
		}
		for _, x := range choices {
			switch {
			case x.DeviceClassName != podinfo.ClassGPU && x.DeviceClassName != podinfo.ClassMIG: // It is not a GPU.
			case x.AllocationMode == resourcev1.DeviceAllocationModeAll:
				maxCount = max(maxCount, inv.maxGPUsPerNode())
			default:
				maxCount = max(maxCount, int(min(x.Count, work.MaxGPUsPerMember)))
			}
		}
		if maxCount > 0 {
			out.GPUs[podinfo.ResourceGPU] += maxCount
			out.KubeSchedulerChooses = true
		}
	}
	return out
}

func (inv *Inventory) maxGPUsPerNode() int {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	maxCount := 1
	for _, n := range inv.byName { // map order is irrelevant: a maximum
		maxCount = max(maxCount, len(n.host.GPUs))
	}
	return maxCount
}

// profileSelector matches the selector with which NVIDIA's guides choose a MIG profile.
var profileSelector = lazyregexp.New(`^\s*device\.attributes\[['"]gpu\.nvidia\.com['"]\]\.profile\s*==\s*['"]([\w.+-]+)['"]\s*$`)

// ResourceFor returns the extended resource that is equivalent to a device request, or "" if there
// is none.
func ResourceFor(r resourcev1.DeviceRequest) corev1.ResourceName {
	switch x := r.Exactly; {
	case x == nil || x.AllocationMode == resourcev1.DeviceAllocationModeAll || x.AdminAccess != nil || x.Capacity != nil:
		// An extended resource cannot express these requests.
	case x.DeviceClassName == podinfo.ClassGPU && len(x.Selectors) == 0:
		return podinfo.ResourceGPU
	case x.DeviceClassName == podinfo.ClassMIG && len(x.Selectors) == 1 && x.Selectors[0].CEL != nil:
		if m := profileSelector().FindStringSubmatch(x.Selectors[0].CEL.Expression); m != nil {
			return podinfo.ResourceOf(m[1])
		}
	}
	return ""
}

// A pod's claims are counted when it is queued. Until kube-scheduler allocates one, its tenant can
// delete it and create a larger one of the same name. So what was really allocated is checked too.

// smallestInstanceMilli is a lower bound for the share of a GPU that a MIG instance takes.
const smallestInstanceMilli = 125

// AllocatedMilli returns a lower bound on the GPUs that each pod's claims hold, in thousandths of a GPU.
func (inv *Inventory) AllocatedMilli() map[types.UID]int {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	held := map[types.UID]int{}
	for node, p := range inv.draPools { // map order is irrelevant: sums
		for _, a := range inv.allocated[node] { // map order is irrelevant: sums
			if a.fromExtendedResource { // kube-scheduler made it from the pod's limits, and may add devices for init containers
				continue
			}
			milli := 0
			for _, d := range a.devices {
				// A device's footprint is the part of a GPU that it occupies: all of it, or one MIG instance.
				if fp, known := p.footprints[d]; fp.whole {
					milli += 1000
				} else if known {
					milli += smallestInstanceMilli
				}
			}
			for _, pod := range a.pods {
				held[pod.UID] += milli
			}
		}
	}
	return held
}

// ChosenDevices returns the DRA driver's names of a member's devices, or nil if kube-scheduler
// chooses them.
func (inv *Inventory) ChosenDevices(s runner.Spec) (names []string) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if n := inv.byName[s.Host]; n == nil || n.nodeBeforeDRA == nil { // The node is unknown, or uses the device plugin.
		return nil
	}
	for _, id := range s.Devices {
		if name := inv.draPools[s.Host].names[id]; name != "" {
			names = append(names, name)
		}
	}
	return names
}

// CheckUnallocated returns an error if another pod's claim overlaps any of the given devices. That can happen because a
// claim keeps its devices a moment longer than its pod.
func (inv *Inventory) CheckUnallocated(node string, devices []string, pod types.UID) error {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	p := inv.draPools[node]
	for name, a := range inv.allocated[node] { // map order is irrelevant: any one is enough
		if p == nil || len(a.pods) == 1 && a.pods[0].UID == pod {
			continue
		}
		for _, allocatedDevice := range a.devices {
			// Two devices overlap if they are on the same GPU, and their masks have a memory slice in common.
			x := p.footprints[allocatedDevice]
			if slices.ContainsFunc(devices, func(d string) bool { return p.footprints[d].draGPU == x.draGPU && p.footprints[d].mask&x.mask != 0 }) {
				return fmt.Errorf("the ResourceClaim %s has %s on node %s", name, allocatedDevice, node)
			}
		}
	}
	return nil
}

// PodClaim is an allocated ResourceClaim that is reserved for one pod.
type PodClaim struct {
	Namespace, Name string
	Pod             types.UID
}

// ClaimsOfSinglePods returns the allocated claims that are reserved for exactly one pod, unordered.
func (inv *Inventory) ClaimsOfSinglePods() (all []PodClaim) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for _, nodeClaims := range inv.allocated { // map order is irrelevant: the result is unordered
		for name, a := range nodeClaims { // map order is irrelevant: the result is unordered
			if len(a.pods) == 1 {
				all = append(all, PodClaim{a.namespace, path.Base(name), a.pods[0].UID})
			}
		}
	}
	return all
}
