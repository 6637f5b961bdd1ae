package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// DRAClaimResources is the value of webhook.AnnotationDRAClaimResources: the resources for which admission turns a
// pod's request into a DRA claim, so that gpupool can choose the devices. A MIG profile that a device plugin offers too
// is left to the plugin, since a pod cannot request it both ways.
func (inv *Inventory) DRAClaimResources() string {
	inv.mu.Lock()
	defer inv.mu.Unlock()

	// Collect all GPU resources, and mark those that are left to the device plugin. The rest are the result.
	leftToPlugin := map[string]bool{}
	for _, n := range inv.byName { // map order is irrelevant: a set
		for r := range podinfo.GPUsIn(n.Status.Capacity) { // map order is irrelevant: a set
			usesDevicePlugin := n.nodeBeforeDRA == nil
			leftToPlugin[string(r)] = leftToPlugin[string(r)] || usesDevicePlugin
		}
	}
	// gpupool chooses whole GPUs only with kubernetes.exact_devices.
	leftToPlugin[string(podinfo.ResourceGPU)] = !inv.gpupoolChoosesDevices
	claimed := slices.DeleteFunc(slices.Sorted(maps.Keys(leftToPlugin)), func(r string) bool { return leftToPlugin[r] })
	return strings.Join(claimed, ",")
}

// MIGProfiles is the value of webhook.AnnotationMIGProfiles: the profiles that nodes offer as
// resources of their own, smallest first, each as "NAME MILLI MIB". MILLI is the size in thousandths of a GPU. If
// nodes disagree about a profile, the smallest values are used.
func (inv *Inventory) MIGProfiles() string {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	type profileSize struct {
		gpu.Profile
		milli int
	}
	all := map[string]profileSize{}
	for _, n := range inv.byName { // map order is irrelevant: a minimum
		for _, m := range n.models { // map order is irrelevant: a minimum
			// Skip GPUs that are offered only as nvidia.com/gpu, since pods cannot request their profiles by name.
			if slices.Equal(resourcesOf(n, m), []corev1.ResourceName{podinfo.ResourceGPU}) {
				continue
			}
			for _, p := range m.Profiles {
				x := profileSize{p, m.Milli(p)}
				if o, seen := all[p.Name]; seen {
					x.MemoryMiB, x.milli = min(x.MemoryMiB, o.MemoryMiB), min(x.milli, o.milli)
				}
				all[p.Name] = x
			}
		}
	}

	names := slices.Sorted(maps.Keys(all))
	slices.SortStableFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(all[a].MemoryMiB, all[b].MemoryMiB), cmp.Compare(all[a].milli, all[b].milli))
	})
	for i, name := range names {
		names[i] = fmt.Sprintf("%s %d %d", name, all[name].milli, all[name].MemoryMiB)
	}
	return strings.Join(names, ",")
}
