package members

import (
	"cmp"
	"fmt"
	"math"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// This file has the periodic checks of all members (the pod slots of tasks). Package intake calls them, mostly from its
// resync, and passes the results to the scheduling engine. A member has ended if its exit is set, and is waiting for a
// replacement pod if its podMissingSince is set.
//
// A task with Request.QuotaOnlyMilli > 0 is admitted by quota alone: it is charged that many thousandths of a GPU for
// each member, and kube-scheduler chooses its nodes and GPUs.

// UnobservedPods returns up to limit pods that were created or ungated at least two resyncs ago, and that the informer
// has not delivered since. It counts the resyncs by its own calls, so each resync must call it exactly once.
func (t *Table) UnobservedPods(limit int) (pods []*corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members { // map order is irrelevant: the others come next time
		// The counter is set to 1 when the pod is started, and to 0 when the informer delivers it.
		if m.resyncsUnobserved == 0 || m.pod == nil || m.exit != nil {
			continue
		}
		m.resyncsUnobserved++
		if m.resyncsUnobserved > 2 && len(pods) < limit {
			pods = append(pods, m.pod)
		}
	}
	return pods
}

// ReleaseMisplaced returns the actual bindings of pods that did not get their assigned nodes, and releases their
// devices.
func (t *Table) ReleaseMisplaced() (bindings []site.Binding, pods []*corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, m := range t.members { // map order is irrelevant: the engine releases all of them before it allocates
		if !m.isMisplaced() {
			continue
		}
		b := site.Binding{Owner: id.Owner(), Host: m.pod.Spec.NodeName}
		if task := t.tasks[b.Owner.Task]; task != nil && task.Request.QuotaOnlyMilli > 0 && b.Host != "" {
			b.Request = t.nodes.RequestOnNode(m.pod, task.Members)
		}
		bindings = append(bindings, b)
		pods = append(pods, m.pod)
		// Release now: the scheduler may reassign the devices before it replies.
		t.nodes.Assign(b.Owner, inventory.Assignment{Host: m.spec.Host})
	}
	return bindings, pods
}

// Rebind records the members' new resources after the scheduling engine has moved their allocations.
func (t *Table) Rebind(parts map[work.Owner]site.Part) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for o, p := range parts { // map order is irrelevant: the iterations are independent
		if m := t.members[runner.IDOf(o)]; m.isLive() {
			m.spec.Host = p.Host
			m.spec.Devices = inventory.DevicesOf(p.Slices)
			m.spec.CPUMilli = p.Request.CPUMilli
			m.spec.MemoryMiB = p.Request.MemMiB
			t.nodes.Assign(o, inventory.Assignment{Host: p.Host, GPUs: m.spec.Devices})
			t.nodes.SetCPUAndMemoryBudget(o, m.spec)
		}
	}
}

// Trim releases the surplus GPUs of a gang's members, and returns how many each trimmed member keeps.
func (t *Table) Trim(task *TaskPods) (bindings []site.Binding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// A part is one member's allocation, and its slices are its GPUs or MIG instances.
	for i, p := range task.Parts {
		o := work.Owner{Task: task.Task, Epoch: task.Epoch, Member: i}
		keep := len(p.Slices)
		m := t.members[runner.IDOf(o)]
		if p.SucceededEarly { // It needs no GPUs while the rest of its gang runs.
			keep = 0
		} else if m.isLive() && m.pod != nil && m.pod.Spec.NodeName == p.Host && len(m.pod.Spec.ResourceClaims) == 0 {
			// Every member was sized for the gang's largest pod. Once bound, it keeps only what its own pod requests.
			keep = cmp.Or(podinfo.GPUsOf(m.pod)[podinfo.ResourceGPU], keep)
		}
		if keep < len(p.Slices) {
			bindings = append(bindings, site.Binding{Owner: o, KeepGPUs: &keep})
			// Release now: the scheduler may reassign the surplus before it replies.
			t.nodes.Assign(o, inventory.Assignment{Host: p.Host, GPUs: inventory.DevicesOf(p.Slices[:keep])})
		}
	}
	return bindings
}

// StallReasons returns a status message for each task that has a stalled member.
func (t *Table) StallReasons() map[work.TaskID]site.Status {
	stalled, lowestMember := map[work.TaskID]site.Status{}, map[work.TaskID]int{}
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, m := range t.members { // map order is irrelevant: the lowest member counts
		task := id.TaskID()
		lowest, known := lowestMember[task]
		lowerMemberStalled := known && lowest < id.Member
		if m.exit != nil || m.stopRequested || m.pod == nil || lowerMemberStalled {
			continue
		}
		if text := t.stallReasonOf(m); text != "" {
			stalled[task] = site.Status{Task: task, Epoch: id.Epoch, Text: "pod " + m.pod.Name + ": " + text}
			lowestMember[task] = id.Member
		}
	}
	return stalled
}

// stallReasonOf explains why a member that may hold GPUs is not running, or returns "".
func (t *Table) stallReasonOf(m *member) string {
	p := m.pod
	switch {
	case !m.podMissingSince.IsZero() && m.lastExit != nil && m.lastExit.LostReason != "":
		return m.lastExit.LostReason + "; its GPUs are held for a replacement"
	case !m.podMissingSince.IsZero() && m.lastExit != nil:
		return fmt.Sprintf("it exited with code %d; its GPUs are held for a replacement", m.lastExit.Code)
	case !m.podMissingSince.IsZero():
		return "it was deleted; its GPUs are held for a replacement"
	case p.Spec.NodeName != "" && t.nodes.IsUnreachable(p.Spec.NodeName):
		return "its node " + p.Spec.NodeName + " is unreachable; Kubernetes evicts it when its toleration for that ends"
	case podinfo.CrashLoop(p) != "":
		return podinfo.CrashLoop(p)
	case p.Status.Phase == corev1.PodPending: // Matters only for replacements: the status is ignored until the task runs.
		return m.waitReason()
	}
	return ""
}

// TerminatingOnUnreachableNodes returns the members' pods that are terminating on unreachable nodes.
func (t *Table) TerminatingOnUnreachableNodes() (pods []*corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members { // map order is irrelevant: the iterations are independent
		p := m.pod
		terminating := m.hasPod() && p.DeletionTimestamp != nil
		if terminating && p.Spec.NodeName != "" && t.nodes.IsUnreachable(p.Spec.NodeName) {
			pods = append(pods, p)
		}
	}
	return pods
}

// OverAllocated returns the pods whose claims hold more GPUs than their tasks were admitted for. heldMilli is in
// thousandths of a GPU.
func (t *Table) OverAllocated(heldMilli map[types.UID]int) (pods []*corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, m := range t.members { // map order is irrelevant: the iterations are independent
		task, p := t.tasks[id.TaskID()], m.pod
		if task == nil || p == nil || m.exit != nil || p.DeletionTimestamp != nil || len(p.Spec.ResourceClaims) == 0 {
			continue
		}
		admittedMilli := max(task.Request.QuotaOnlyMilli, 1000*task.Request.GPUs, 1000) // at least one whole GPU
		if heldMilli[p.UID] > admittedMilli {
			pods = append(pods, p)
		}
	}
	return pods
}

const (
	// stuckDivisor shortens the start timeout for a pod that Kubernetes reports it cannot schedule or create.
	stuckDivisor = 10
	// creationFactor extends it for a pod that its kubelet is creating, which may have to pull a large image.
	creationFactor = 6
	// maxDoublings bounds the start timeout of later attempts.
	maxDoublings = 4
)

// Overdue checks a placed task against its start timeout. The result has a reason if the task must be requeued.
// waitsForOtherGang is true if the task depends on another gang that is still queued.
//
// With a timeout of 5 minutes, a pod that is being created gets 30 minutes at the task's first placement (epoch 1), 60 at
// the second, and at most 16 times as long. A pod that is stuck, as in ImagePullBackOff, gets 30 seconds. An init
// container has no limit, and the clock starts again when it has succeeded.
func (t *Table) Overdue(task *TaskPods, timeout time.Duration, waitsForOtherGang bool) site.Overdue {
	t.mu.Lock()
	defer t.mu.Unlock()
	result := site.Overdue{Task: task.Task, Epoch: task.Epoch}
	holdsGPUs := false
	backedOffTimeout := timeout << min(max(task.Epoch, 1)-1, maxDoublings)
	gangWaited := t.sinceGangAdvanced(task)
	for i := range task.pods {
		m := t.members[task.memberID(i)]
		if !m.isLive() || m.stopRequested {
			continue
		}
		if task.Inferred && m.pod != nil && (m.pod.Status.Phase == corev1.PodRunning || podinfo.RunningInit(m.pod) != "") {
			// These pods were grouped by a heuristic and may be independent, so one running pod is enough.
			return site.Overdue{}
		}

		// A lone pod that cannot be bound to the node that gpupool chose need not wait for the timeout.
		singlePlacedPod := task.Members == 1 && task.Request.QuotaOnlyMilli == 0
		if singlePlacedPod && m.isRejected() && t.nodes.NeedsAnotherNode(m.pod, m.spec.Host) {
			return site.Overdue{
				Task:             task.Task,
				Epoch:            task.Epoch,
				EvenIfQueueEmpty: true,
				Reason:           "a pod has arrived on " + m.spec.Host + " that its anti-affinity excludes",
			}
		}

		holdsGPUs = holdsGPUs || len(m.spec.Devices) > 0 || m.pod != nil && m.pod.Spec.NodeName != ""
		pending := m.hasPod() && m.pod.Status.Phase == corev1.PodPending && podinfo.RunningInit(m.pod) == ""
		waited := m.sinceAdvanced()
		limit := backedOffTimeout
		if pending && podinfo.IsBeingCreated(m.pod) {
			limit *= creationFactor
		}
		switch stuckTimeout := timeout / stuckDivisor; {
		case pending && waited > stuckTimeout && podinfo.IsStuck(m.pod):
			result.Reason = fmt.Sprintf("pod %s cannot start after %s: %s",
				m.pod.Name, work.FormatDuration(stuckTimeout), cmp.Or(m.waitReason(), "no scheduler binds it"))
			result.EvenIfQueueEmpty = task.Members > 1
		case result.Reason != "": // Only a stuck pod overrides an earlier member's reason.
		case pending && waited > limit:
			result.Reason = fmt.Sprintf("pod %s has not started after %s", m.pod.Name, work.FormatDuration(limit))
		case m.awaitingCreation && min(waited, gangWaited) > backedOffTimeout:
			result.Reason = "not all pods of its gang exist after " + work.FormatDuration(backedOffTimeout)
		case waitsForOtherGang && !m.startedAt.IsZero() && time.Since(m.startedAt) > timeout:
			result.Reason = "its other pods are still queued after " + work.FormatDuration(timeout)
			result.EvenIfQueueEmpty = true
		}
	}

	if !holdsGPUs { // Requeueing the task would free no GPUs.
		result.Reason = ""
	}
	return result
}

// sinceAdvanced is how long ago a member's pod began to start, or completed a step of that.
func (m *member) sinceAdvanced() time.Duration {
	if m.pod == nil {
		return time.Since(m.startedAt)
	}
	return min(time.Since(m.startedAt), time.Since(podinfo.LastStartStep(m.pod)))
}

// sinceGangAdvanced is the least sinceAdvanced among a task's pods, and 0 while a kubelet is at work on one. The gang's
// later pods may be created only once that one is ready. The caller holds the lock.
func (t *Table) sinceGangAdvanced(task *TaskPods) time.Duration {
	least := time.Duration(math.MaxInt64)
	for i := range task.pods {
		switch m := t.members[task.memberID(i)]; {
		case !m.hasPod():
		case podinfo.IsBeingCreated(m.pod):
			return 0
		default:
			least = min(least, m.sinceAdvanced())
		}
	}
	return least
}
