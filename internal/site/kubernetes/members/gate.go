package members

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// updateGate records a pod's latest state, and reports whether it is still gated. member says that
// it carries the annotations of one.
func (t *Table) updateGate(p *corev1.Pod, gone, member bool) bool {
	waited := t.gated[p.UID] != nil
	delete(t.foreign, p.UID)
	if !gone && podinfo.IsForeign(p) {
		t.foreign[p.UID] = p
	}
	if !gone && podinfo.IsGated(p) || t.foreign[p.UID] != nil && t.managed[p.Namespace] {
		if t.live[p.UID] && !waited { // this is older than the answer to the patch that ungated it
			return true
		}
		t.live[p.UID], t.gated[p.UID] = true, podinfo.WithGPUs(p, t.claimed[p.UID].GPUs)
		if !waited {
			t.noteArrived(t.gated[p.UID])
		}
		return true
	}
	if gone || !member && len(p.Spec.SchedulingGates) == 0 {
		delete(t.live, p.UID)
	} else if member {
		t.live[p.UID] = true
	}
	if waited && (gone || p.DeletionTimestamp != nil) {
		t.noteDeparted(p)
	}
	delete(t.gated, p.UID)
	delete(t.claimed, p.UID)
	return false
}

// SetManaged replaces the set of managed namespaces. Their pods that run without a task, as those older than the
// namespace's label do, count as gated, and so get one.
func (t *Table) SetManaged(namespaces map[string]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.managed = namespaces
	for _, p := range slices.Collect(maps.Values(t.foreign)) {
		t.update(p, false)
	}
}

// IsManaged reports whether a namespace was in that set.
func (t *Table) IsManaged(namespace string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.managed[namespace]
}

// updatePresence keeps the list of pods from which it is judged whether a controller will create more.
func (t *Table) updatePresence(p *corev1.Pod, gone bool) {
	if gone || p.DeletionTimestamp != nil || p.Status.Phase == corev1.PodFailed || len(p.OwnerReferences) == 0 {
		if delete(t.present[p.Namespace], p.UID); len(t.present[p.Namespace]) == 0 {
			delete(t.present, p.Namespace)
		}
		return
	}
	if t.present[p.Namespace] == nil {
		t.present[p.Namespace] = map[types.UID]*corev1.Pod{}
	}
	t.present[p.Namespace][p.UID] = p
}

func (t *Table) noteArrived(p *corev1.Pod) {
	if t.queue != nil {
		t.pending.Arrived = append(t.pending.Arrived, p)
		t.notify()
	}
}

func (t *Table) noteDeparted(p *corev1.Pod) {
	if t.queue != nil {
		t.pending.Departed = append(t.pending.Departed, p)
		t.notify()
	}
}

// notify wakes the intake, and members that wait for their pods.
func (t *Table) notify() {
	close(t.changed)
	t.changed = make(chan struct{})
}

// Changes is what has happened to pods since the last TakeChanges.
type Changes struct {
	Arrived   []*corev1.Pod   // at the gate
	Departed  []*corev1.Pod   // from their tasks
	Misplaced bool            // a pod was bound to another node than its member's
	Next      <-chan struct{} // closed at the next change
}

// Open starts to collect changes for the intake, with all gated pods as arrivals. It returns the recovered tasks.
func (t *Table) Open(q site.Queue) []*TaskPods {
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
	t.pending, x.Next = Changes{}, t.changed
	return x
}

// ArriveAgain makes the intake assign a gated pod to a group anew.
func (t *Table) ArriveAgain(p *corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.noteArrived(p)
}

// Reconsider makes the intake reconcile a pod's group without waiting for a resync.
func (t *Table) Reconsider(p *corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.noteDeparted(p)
}

// GatedPod returns a pod and what its claims amount to, or nil if it is not at the gate.
func (t *Table) GatedPod(uid types.UID) (p *corev1.Pod, claimed podinfo.ClaimedGPUs) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.gated[uid], t.claimed[uid]
}

// IsGated reports whether a pod is at the gate.
func (t *Table) IsGated(uid types.UID) bool {
	p, _ := t.GatedPod(uid)
	return p != nil
}

// AllGated returns the pods at the gate, in no order.
func (t *Table) AllGated() []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.gated))
}

// CountGated returns the number of pods at the gate.
func (t *Table) CountGated() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.gated)
}

// SetClaimed records what a gated pod's claims amount to, and returns a copy that asks for those GPUs as limits.
func (t *Table) SetClaimed(p *corev1.Pod, claimed podinfo.ClaimedGPUs) *corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	p = podinfo.WithGPUs(p, claimed.GPUs)
	if t.gated[p.UID] != nil {
		t.claimed[p.UID], t.gated[p.UID] = claimed, p
	}
	return p
}

// PresentIn returns the GPU pods of a namespace that have an owner, and have neither failed nor been deleted.
func (t *Table) PresentIn(namespace string) []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.present[namespace]))
}

// AllPresent is the set of those pods in all namespaces.
func (t *Table) AllPresent() map[types.UID]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := map[types.UID]bool{}
	for _, pods := range t.present { // order: a set
		for uid := range pods { // order: as above
			all[uid] = true
		}
	}
	return all
}
