package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// This file finds the GPUs of a node that the engine must not assign, and says why.

// cordonVerdicts lists the GPUs that the engine must cordon: all GPUs of an unschedulable node, and otherwise as many
// as unmanaged pods use or the device plugin has withdrawn. Kubernetes reports only how many are affected, so idle GPUs
// are cordoned first.
//
// For example, if an unmanaged pod uses 2 of a node's 8 GPUs, the last 2 unassigned GPUs are cordoned. The exception is
// a GPU whose DRA devices gpupool chooses itself: its state is known, so it is judged individually.
func (inv *Inventory) cordonVerdicts(n *node) (out []driver.Verdict) {
	nodeReason := inv.whyUnschedulable(n.Node)
	deviceReasons := inv.poolChosenGPUProblems(n)
	missing, missingReason := inv.unavailable(n)

	// missing counts, for each resource, the devices that must still be taken out of service. Cordon GPUs from the last
	// one backwards, and subtract their unassigned devices until none are missing.
	var busy []string
	withdrawn := podinfo.GPUCounts{} // the part of missing that the device plugin reports as unhealthy
	for r := range missing {         // map order is irrelevant: the result is a map
		withdrawn[r] = podinfo.Amount(n.Status.Capacity, r) - podinfo.Amount(n.Status.Allocatable, r)
	}
	for _, g := range slices.Backward(n.host.GPUs) {
		reason, judgedIndividually := deviceReasons[g.ID] // The map lists such a GPU even if it has no problem.
		reason = cmp.Or(nodeReason, reason)
		if reason != "" {
			out = append(out, driver.Verdict{GPUID: g.ID, Action: gpu.VerdictCordon, Reason: reason, External: nodeReason != "" || !inv.isFaulty(n, g.ID)})
		}
		if reason != "" || judgedIndividually {
			continue
		}
		if inv.isAssigned(g.ID) {
			busy = append(busy, g.ID)
		}
		for _, r := range resourcesOf(n, n.models[g.Model]) {
			if free := inv.countUnassigned(g.ID, n.models[g.Model], r); missing[r] > 0 && free > 0 {
				missing[r] -= free
				out = append(out, driver.Verdict{GPUID: g.ID, Action: gpu.VerdictCordon, Reason: missingReason, External: withdrawn[r] <= 0})
				withdrawn[r] -= free
				break
			}
		}
	}

	// A device that fails under a pod must not go to the next task when that pod ends.
	// So if too few GPUs were idle to cover the unhealthy ones, busy GPUs are cordoned for the rest.
	unhealthy := podinfo.Amount(n.Status.Capacity, podinfo.ResourceGPU) - podinfo.Amount(n.Status.Allocatable, podinfo.ResourceGPU)
	for _, id := range busy[:max(0, min(unhealthy, missing[podinfo.ResourceGPU], len(busy)))] {
		out = append(out, driver.Verdict{GPUID: id, Action: gpu.VerdictCordon, Reason: missingReason})
	}
	return out
}

// isFaulty reports whether the DRA driver itself has withdrawn a GPU.
func (inv *Inventory) isFaulty(n *node, id string) bool {
	for _, g := range inv.draPools[n.Name].gpus {
		if g.id == id {
			return g.unavailableReason != ""
		}
	}
	return false
}

// unavailable returns how much of each of a node's GPU resources the engine cannot use, and why.
func (inv *Inventory) unavailable(n *node) (missing podinfo.GPUCounts, reason string) {
	missing = podinfo.GPUCounts{}
	for _, r := range slices.Sorted(maps.Keys(podinfo.GPUsIn(n.Status.Capacity))) {
		capacity := podinfo.Amount(n.Status.Capacity, r)
		allocatable := podinfo.Amount(n.Status.Allocatable, r)
		missing[r] = capacity - allocatable
		if capacity > allocatable {
			reason = fmt.Sprintf("the node offers %d of %d %s", allocatable, capacity, r)
		}
	}
	var podReasons []string
	for _, pod := range inv.boundPods[n.Name] { // map order is irrelevant: sums, and the least text
		if pod.gpus == nil {
			continue
		}
		if inv.holdsDevices(pod.owner, n.Name) { // The engine counts them already, unless the node has renumbered them away.
			if r, _ := pod.gpus.Only(); inv.countUnlisted(n, pod.owner) > 0 {
				missing[r] += inv.countUnlisted(n, pod.owner)
				podReasons = append(podReasons, "pod "+pod.name+" may use it, since the node's GPUs have changed")
			}
			continue
		}
		for r, count := range pod.gpus { // map order is irrelevant: sums
			missing[r] += count
		}
		if pod.owner == (work.Owner{}) {
			podReasons = append(podReasons, "pod "+pod.name+" uses it, and is not managed by gpupool")
		} else {
			podReasons = append(podReasons, "pod "+pod.name+" uses it, and was placed by kube-scheduler")
		}
	}
	if len(podReasons) > 0 {
		reason = cmp.Or(reason, slices.Min(podReasons))
	}
	// Add the devices of ResourceClaims that neither the loop above nor the engine has counted. GPUs whose devices
	// gpupool chooses are left to poolChosenGPUProblems.
	for _, name := range slices.Sorted(maps.Keys(inv.allocated[n.Name])) {
		claim, pool := inv.allocated[n.Name][name], inv.draPools[n.Name]
		if pool == nil || claim.fromExtendedResource || inv.isAccounted(claim, n.Name) {
			continue
		}
		for _, d := range claim.devices {
			if fp, known := pool.footprints[d]; known && (!fp.gpupoolChoosesDevices || n.nodeBeforeDRA == nil) {
				missing[podinfo.ResourceGPU]++
				reason = cmp.Or(reason, "the ResourceClaim "+name+" uses it, and belongs to no pod that gpupool has placed")
			}
		}
	}
	return missing, reason
}

// countUnlisted counts a member's devices on GPUs that its node no longer lists. Its pod may have any of the others.
func (inv *Inventory) countUnlisted(n *node, o work.Owner) (count int) {
	for _, id := range inv.assignments[o].GPUs {
		if !n.lists(GPUOf(id)) {
			count++
		}
	}
	return count
}
