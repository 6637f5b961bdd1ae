package members

import (
	"cmp"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Unseen returns up to most pods that were created or ungated at least two resyncs ago, and that the informer has
// not delivered since. Each resync calls it once.
func (t *Table) Unseen(most int) (pods []*corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members { // order: the others come next time
		if m.unseen == 0 || m.pod == nil || m.exit != nil {
			continue
		}
		m.unseen++
		if m.unseen > 2 && len(pods) < most {
			pods = append(pods, m.pod)
		}
	}
	return pods
}

// Misplaced returns the actual bindings of pods that did not get their assigned nodes, and releases their devices.
func (t *Table) Misplaced() (all []site.Binding, pods []*corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, m := range t.members { // order: the engine releases all of them before it allocates
		if !m.isMisplaced() {
			continue
		}
		b := site.Binding{Owner: OwnerOfProgram(id), Host: m.pod.Spec.NodeName}
		if k := t.tasks[b.Owner.Task]; k != nil && k.Request.QuotaMilli > 0 && b.Host != "" {
			b.Request = t.nodes.RequestOnNode(m.pod, k.Members)
		}
		all = append(all, b)
		pods = append(pods, m.pod)
		t.nodes.Assign(b.Owner, inventory.Assignment{Host: m.spec.Host}) // the engine may give its devices away before it answers
	}
	return all, pods
}

// Rebind records the members' new resources after the engine has moved their leases.
func (t *Table) Rebind(parts map[work.Owner]site.Part) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for o, p := range parts { // order: the iterations are independent
		if m := t.members[programOfOwner(o)]; m != nil && m.exit == nil {
			m.spec.Host = p.Host
			m.spec.Devices = inventory.DevicesOf(p.Slices)
			m.spec.CPUMilli = p.Request.CPUMilli
			m.spec.MemoryMiB = p.Request.MemMiB
			t.nodes.Assign(o, inventory.Assignment{Host: p.Host, GPUs: m.spec.Devices})
			t.nodes.SetBudget(o, m.spec)
		}
	}
}

// Trim releases the surplus GPUs of a gang's members, and returns how many each trimmed member keeps.
func (t *Table) Trim(k *TaskPods) []site.Binding {
	var all []site.Binding
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, p := range k.Parts {
		o, keep := work.Owner{Task: k.Task, Epoch: k.Epoch, Member: i}, len(p.Slices)
		if m := t.members[programOfOwner(o)]; p.Done {
			keep = 0
		} else if m != nil && m.exit == nil && m.pod != nil && m.pod.Spec.NodeName == p.Host && len(m.pod.Spec.ResourceClaims) == 0 {
			keep = cmp.Or(podinfo.GPUsOf(m.pod)[podinfo.ResourceGPU], keep)
		}
		if keep < len(p.Slices) {
			all = append(all, site.Binding{Owner: o, Keep: &keep})
			t.nodes.Assign(o, inventory.Assignment{Host: p.Host, GPUs: inventory.DevicesOf(p.Slices[:keep])}) // the engine may give the others away before it answers
		}
	}
	return all
}

// StallReasons returns a status message for each task that has a stalled member.
func (t *Table) StallReasons() map[work.TaskID]site.Status {
	troubled, first := map[work.TaskID]site.Status{}, map[work.TaskID]int{}
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, m := range t.members { // order: the lowest member counts
		task := work.TaskID(id.Task)
		if was, known := first[task]; m.exit != nil || m.stopped || m.pod == nil || known && was < id.Member {
			continue
		}
		if text := t.troubleOf(m); text != "" {
			troubled[task] = site.Status{Task: task, Epoch: id.Epoch, Text: "pod " + m.pod.Name + ": " + text}
			first[task] = id.Member
		}
	}
	return troubled
}

// troubleOf explains why a member that may hold GPUs is not running, or returns "".
func (t *Table) troubleOf(m *member) string {
	p := m.pod
	switch {
	case !m.vacantSince.IsZero() && m.lastExit != nil && m.lastExit.Lost != "":
		return m.lastExit.Lost + "; its GPUs are held for a replacement"
	case !m.vacantSince.IsZero() && m.lastExit != nil:
		return fmt.Sprintf("it exited with code %d; its GPUs are held for a replacement", m.lastExit.Code)
	case !m.vacantSince.IsZero():
		return "it was deleted; its GPUs are held for a replacement"
	case p.Spec.NodeName != "" && t.nodes.IsUnreachable(p.Spec.NodeName):
		return "its node " + p.Spec.NodeName + " is unreachable; Kubernetes evicts it when its toleration for that ends"
	case podinfo.CrashLoop(p) != "":
		return podinfo.CrashLoop(p)
	case p.Status.Phase == corev1.PodPending: // a replacement, as the engine ignores this until the task runs
		return m.waitReason()
	}
	return ""
}

// Stranded returns the members' pods that are terminating on unreachable nodes.
func (t *Table) Stranded() []*corev1.Pod {
	var pods []*corev1.Pod
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members { // order: the iterations are independent
		if p := m.pod; p != nil && m.exit == nil && m.vacantSince.IsZero() && p.DeletionTimestamp != nil && p.Spec.NodeName != "" && t.nodes.IsUnreachable(p.Spec.NodeName) {
			pods = append(pods, p)
		}
	}
	return pods
}

// Exceeding returns the pods whose claims hold more thousandths of GPUs than their tasks were admitted for.
func (t *Table) Exceeding(held map[types.UID]int) []*corev1.Pod {
	var pods []*corev1.Pod
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, m := range t.members { // order: the iterations are independent
		k, p := t.tasks[work.TaskID(id.Task)], m.pod
		if k == nil || p == nil || m.exit != nil || p.DeletionTimestamp != nil || len(p.Spec.ResourceClaims) == 0 {
			continue
		}
		if held[p.UID] > max(k.Request.QuotaMilli, 1000*k.Request.GPUs, 1000) {
			pods = append(pods, p)
		}
	}
	return pods
}

const (
	// stuckDivisor shortens the start timeout for a pod that Kubernetes reports it cannot schedule or create.
	stuckDivisor = 10
	// maxDoublings bounds the start timeout of later attempts.
	maxDoublings = 4
)

// Overdue checks a placed task against its start timeout. The result has a reason if the task must be requeued.
// incomplete is true if the task depends on another gang that is still queued.
func (t *Table) Overdue(k *TaskPods, timeout time.Duration, incomplete bool) site.Overdue {
	t.mu.Lock()
	defer t.mu.Unlock()
	x, holdsGPUs := site.Overdue{Task: k.Task, Epoch: k.Epoch}, false
	backedOffTimeout := timeout << min(max(k.Epoch, 1)-1, maxDoublings)
	for i := range k.pods {
		m := t.members[k.program(i)]
		if m == nil || m.exit != nil || m.stopped {
			continue
		}
		if k.Loose && m.pod != nil && m.pod.Status.Phase == corev1.PodRunning {
			return site.Overdue{}
		}
		if k.Members == 1 && k.Request.QuotaMilli == 0 && m.isRejected() && t.nodes.AvoidsForOthers(m.pod, m.spec.Host) {
			return site.Overdue{Task: k.Task, Epoch: k.Epoch, Always: true, Why: "a pod has arrived on " + m.spec.Host + " that its anti-affinity excludes"}
		}
		holdsGPUs = holdsGPUs || len(m.spec.Devices) > 0 || m.pod != nil && m.pod.Spec.NodeName != ""
		pending := m.vacantSince.IsZero() && m.pod != nil && m.pod.Status.Phase == corev1.PodPending
		waited := time.Since(m.since)
		switch limit := timeout / stuckDivisor; {
		case pending && waited > limit && podinfo.IsStuck(m.pod):
			x.Why = fmt.Sprintf("pod %s cannot start after %s: %s", m.pod.Name, work.FormatDuration(limit), cmp.Or(m.waitReason(), "no scheduler binds it"))
			x.Always = k.Members > 1
		case x.Why != "":
		case pending && waited > backedOffTimeout:
			x.Why = fmt.Sprintf("pod %s has not started after %s", m.pod.Name, work.FormatDuration(backedOffTimeout))
		case m.awaited && waited > backedOffTimeout:
			x.Why = "not all pods of its gang exist after " + work.FormatDuration(backedOffTimeout)
		case incomplete && !m.since.IsZero() && waited > timeout:
			x.Why = "its other pods are still queued after " + work.FormatDuration(timeout)
			x.Always = true
		}
	}
	if !holdsGPUs {
		x.Why = ""
	}
	return x
}

// OwnerOfProgram converts a runner's name of a member to the engine's.
func OwnerOfProgram(id runner.ID) work.Owner {
	return work.Owner{Task: work.TaskID(id.Task), Epoch: id.Epoch, Member: id.Member}
}

func programOfOwner(o work.Owner) runner.ID {
	return runner.ID{Task: uint64(o.Task), Epoch: o.Epoch, Member: o.Member}
}
