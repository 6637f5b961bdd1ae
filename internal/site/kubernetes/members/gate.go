package members

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// This file tracks gated pods, which wait for gpupool to admit them, and collects their changes for the intake: the loop
// that groups such pods into tasks. Until the intake calls StartTracking, t.queue is nil and they are not collected.

// updateGate updates t.gated from a pod's latest state, and reports whether the pod still counts as gated. gone is true if
// the pod was deleted. isMember is true if it is annotated as a member of one of this installation's tasks.
//
// Most gated pods have gpupool's scheduling gate. A GPU pod in a managed namespace that is already bound to a node
// but belongs to no task (a foreign pod) counts as gated too, even if it is running, so that it gets a task.
func (t *Table) updateGate(p *corev1.Pod, gone, isMember bool) bool {
	wasGated := t.gated[p.UID] != nil
	delete(t.boundPodsWithoutTask, p.UID)
	if !gone && podinfo.IsBoundWithoutTask(p) {
		t.boundPodsWithoutTask[p.UID] = p
	}

	foreignPodNeedsTask := t.boundPodsWithoutTask[p.UID] != nil && t.managedNamespaces[p.Namespace]
	if !gone && podinfo.IsGated(p) || foreignPodNeedsTask {
		// A known pod that has left t.gated was already ungated. This watch event predates that patch, so ignore it.
		if t.gatedOrMemberPods[p.UID] && !wasGated {
			return true
		}
		t.gatedOrMemberPods[p.UID] = true
		t.gated[p.UID] = podinfo.WithGPUs(p, t.resourceClaimGPUs[p.UID].GPUs)
		if !wasGated {
			t.noteArrived(t.gated[p.UID])
		}
		return true
	}

	// The pod is not gated. If it was deleted while it waited, its task must be reconciled.
	ungatedWithoutTask := !isMember && len(p.Spec.SchedulingGates) == 0
	if gone || ungatedWithoutTask {
		delete(t.gatedOrMemberPods, p.UID)
	} else if isMember {
		t.gatedOrMemberPods[p.UID] = true
	}
	if wasGated && (gone || p.DeletionTimestamp != nil) {
		t.enqueueReconcile(p)
	}
	delete(t.gated, p.UID)
	delete(t.resourceClaimGPUs, p.UID)
	return false
}

// SetManaged replaces the set of managed namespaces. A pod that runs there without a task, such as one that
// predates the namespace's label, is treated as gated, so that the intake creates a task for it.
func (t *Table) SetManaged(namespaces map[string]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.managedNamespaces = namespaces
	for _, p := range slices.Collect(maps.Values(t.boundPodsWithoutTask)) {
		t.update(p, false /* gone */)
	}
}

// IsManaged reports whether gpupool manages a namespace.
func (t *Table) IsManaged(namespace string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.managedNamespaces[namespace]
}

// updateControllerPods tracks the live pods of controllers. The intake compares their number with the desired replicas.
func (t *Table) updateControllerPods(p *corev1.Pod, gone bool) {
	if gone || p.DeletionTimestamp != nil || p.Status.Phase == corev1.PodFailed || len(p.OwnerReferences) == 0 {
		delete(t.controllerPods[p.Namespace], p.UID)
		if len(t.controllerPods[p.Namespace]) == 0 {
			delete(t.controllerPods, p.Namespace)
		}
		return
	}
	if t.controllerPods[p.Namespace] == nil {
		t.controllerPods[p.Namespace] = map[types.UID]*corev1.Pod{}
	}
	t.controllerPods[p.Namespace][p.UID] = p
}

func (t *Table) noteArrived(p *corev1.Pod) {
	if t.queue != nil {
		t.pending.Arrived = append(t.pending.Arrived, p)
		t.notify()
	}
}

func (t *Table) enqueueReconcile(p *corev1.Pod) {
	if t.queue != nil {
		t.pending.ToReconcile = append(t.pending.ToReconcile, p)
		t.notify()
	}
}

// notify wakes the intake, and members that wait for their pods.
func (t *Table) notify() {
	close(t.changed)
	t.changed = make(chan struct{})
}

// Changes holds the pod events since the last TakeChanges.
type Changes struct {
	Arrived     []*corev1.Pod   // newly gated
	ToReconcile []*corev1.Pod   // deleted, failed, or passed to RequestReconcile
	Interrupted []string        // the groups of pods that have ended through no fault of their own
	Misplaced   bool            // a pod was bound to another node than its member's
	Next        <-chan struct{} // closed at the next change
}

// StartTracking starts to collect changes for the intake, with all gated pods as arrivals. It returns the recovered
// tasks.
func (t *Table) StartTracking(q site.Queue) []*TaskPods {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.queue, t.pending.Arrived = q, slices.Collect(maps.Values(t.gated))
	return slices.Collect(maps.Values(t.tasks))
}

// TakeChanges returns the changes since its last call.
func (t *Table) TakeChanges() Changes {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.pending
	t.pending = Changes{}
	x.Next = t.changed
	return x
}

// Regroup reports a gated pod as new, so that the intake assigns it to a group again.
func (t *Table) Regroup(p *corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.noteArrived(p)
}

// RequestReconcile makes the intake reconcile a pod's group without waiting for a resync.
func (t *Table) RequestReconcile(p *corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.enqueueReconcile(p)
}

// GatedPod returns a gated pod and the GPUs of its ResourceClaims. The pod is nil if it is not gated.
func (t *Table) GatedPod(uid types.UID) (p *corev1.Pod, claimed podinfo.ClaimedGPUs) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.gated[uid], t.resourceClaimGPUs[uid]
}

// IsGated reports whether a pod is gated.
func (t *Table) IsGated(uid types.UID) bool {
	p, _ := t.GatedPod(uid)
	return p != nil
}

// AllGated returns the gated pods, unordered.
func (t *Table) AllGated() []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.gated))
}

// CountGated returns the number of gated pods.
func (t *Table) CountGated() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.gated)
}

// SetResourceClaimGPUs records the GPUs of a gated pod's ResourceClaims, and returns a copy of the pod that has them as
// limits.
func (t *Table) SetResourceClaimGPUs(p *corev1.Pod, claimed podinfo.ClaimedGPUs) *corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	p = podinfo.WithGPUs(p, claimed.GPUs)
	if t.gated[p.UID] != nil {
		t.resourceClaimGPUs[p.UID] = claimed
		t.gated[p.UID] = p
	}
	return p
}

// ControllerPodsIn returns the GPU pods of a namespace that have an owner, and have neither failed nor been deleted.
func (t *Table) ControllerPodsIn(namespace string) []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.controllerPods[namespace]))
}

// AllControllerPods is ControllerPodsIn for all namespaces, as a set of UIDs.
func (t *Table) AllControllerPods() map[types.UID]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := map[types.UID]bool{}
	for _, pods := range t.controllerPods { // map order is irrelevant: a set
		for uid := range pods { // map order is irrelevant: a set
			all[uid] = true
		}
	}
	return all
}
