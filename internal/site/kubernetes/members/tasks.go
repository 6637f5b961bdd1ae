package members

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// TaskPods maps the members of an adopted task, whose pods another controller creates, to those pods. Each member has
// one pod slot, and an empty slot is a vacancy. Only package intake changes the Adopted field, through Table.Update.
//
// A gated pod still has gpupool's scheduling gate, so kube-scheduler ignores it.
//
// Once a member is started, its state is in Table.members. It has ended if its exit is set. If its podMissingSince is
// set, it is waiting for a replacement pod, and lastExit says how the previous one ended.
type TaskPods struct {
	site.Adopted
	// LostPodWhileDown is set for a recovered task if one of its pods was deleted before this server began.
	LostPodWhileDown bool

	pods      []types.UID    // by member index; "" is an empty slot
	succeeded map[int]uint32 // member index to the epoch (allocation number) in which it succeeded
	abandoned bool           // its controller creates no more pods
}

// NewTaskPods assigns pods to the first members of a task. Call Table.Add to register the result.
func NewTaskPods(a site.Adopted, pods []*corev1.Pod) *TaskPods {
	task := &TaskPods{Adopted: a, pods: make([]types.UID, a.Members)}
	for i, p := range pods {
		task.pods[i] = p.UID
	}
	return task
}

func (p *TaskPods) memberID(member int) runner.ID {
	return runner.ID{Task: uint64(p.Task), Epoch: p.Epoch, Member: member}
}

// Restore loads the adopted tasks that were recovered from the journal after a restart.
func (t *Table) Restore(all []site.Adopted) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, a := range all {
		task := NewTaskPods(a, nil)
		t.tasks[a.Task] = task
		for i, p := range a.Parts { // A part is one member's allocation.
			s := runner.Spec{
				ID:              task.memberID(i),
				Host:            p.Host,
				Devices:         inventory.DevicesOf(p.Slices),
				AdoptedWorkload: a.Name,
			}
			s.CPUMilli = a.Request.CPUMilli
			s.MemoryMiB = a.Request.MemMiB
			s.Members = a.Members
			if p.SucceededEarly {
				t.markSucceeded(s.ID)
			}
			t.nodes.Assign(s.ID.Owner(), inventory.Assignment{Host: p.Host, GPUs: s.Devices})
			t.nodes.SetCPUAndMemoryBudget(s.ID.Owner(), s)
			if m := t.members[s.ID]; m != nil && m.pod != nil {
				task.pods[i] = m.pod.UID
				m.spec = s
				task.LostPodWhileDown = task.LostPodWhileDown || m.pod.DeletionTimestamp != nil
			} else if m == nil && p.Ungated { // Its pod disappeared while the server was down.
				t.members[s.ID] = &member{spec: s, podMissingSince: time.Now(), updated: make(chan struct{})}
				task.LostPodWhileDown = task.LostPodWhileDown || !p.SucceededEarly
			}
		}
	}
}

// Add records a task that the engine has accepted.
func (t *Table) Add(task *TaskPods) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tasks[task.Task] = task
	t.notify() // A start may already be waiting in AwaitGated.
}

// Update records a task's latest state in the engine.
func (t *Table) Update(task *TaskPods, latest site.Adopted) {
	t.mu.Lock()
	defer t.mu.Unlock()
	task.Adopted = latest
	// A requeued task runs all of its members again, so earlier successes no longer count.
	maps.DeleteFunc(task.succeeded, func(_ int, epoch uint32) bool { return latest.Queued || latest.Epoch > epoch })
}

// Remove drops a task that has ended, and returns its pods that are still gated.
func (t *Table) Remove(task *TaskPods) []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.tasks, task.Task)
	pods, _ := t.gatedPodsLocked(task)
	return pods
}

// Abandon records that a task's controller creates no more pods. Members that wait for a pod then fail to start.
func (t *Table) Abandon(task *TaskPods) {
	t.mu.Lock()
	defer t.mu.Unlock()
	task.abandoned = true
	t.notify()
}

// GatedPodsOf returns the gated pods of a task, and whether they are enough for it to be placed.
func (t *Table) GatedPodsOf(task *TaskPods) (pods []*corev1.Pod, enough bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.gatedPodsLocked(task)
}

func (t *Table) gatedPodsLocked(task *TaskPods) (pods []*corev1.Pod, enough bool) {
	for _, uid := range task.pods {
		if p := t.gated[uid]; p != nil {
			pods = append(pods, p)
		}
	}
	// One pod is enough for a staggered gang, whose other pods are created only once the first ones run.
	return pods, len(pods) == len(task.pods) || len(pods) > 0 && podinfo.IsStaggered(task.Name)
}

// UnfinishedMembers counts the members of a task that have not succeeded, and reports whether any member lacks a pod.
func (t *Table) UnfinishedMembers(task *TaskPods) (n int, vacant bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return task.Members - len(task.succeeded), slices.Contains(task.pods, "")
}

// VacateUngated frees the slots of a queued task whose pods are no longer gated.
func (t *Table) VacateUngated(task *TaskPods) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, uid := range task.pods {
		if t.gated[uid] == nil {
			task.pods[i] = ""
		}
	}
}

// HasTerminatingPod reports whether a pod of a gang is terminating, so that its slot will soon need a replacement.
func (t *Table) HasTerminatingPod(task *TaskPods) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range task.pods {
		m := t.members[task.memberID(i)]
		hasActivePod := m.hasPod() && !m.stopRequested
		if task.Members > 1 && hasActivePod && m.pod.DeletionTimestamp != nil {
			return true
		}
	}
	return false
}

// FillVacancies gives gated pods to the members of a task that lack one, and returns the pods that are left.
func (t *Table) FillVacancies(ctx context.Context, task *TaskPods, unassigned []*corev1.Pod) []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range task.pods {
		if index := t.podForVacancy(task, i, unassigned); index >= 0 {
			task.pods[i] = unassigned[index].UID
			unassigned[index] = unassigned[0] // Remove the chosen pod by moving the first one into its place.
			unassigned = unassigned[1:]
			t.startReplacement(ctx, task, i)
			t.notify()
		}
		if _, succeeded := task.succeeded[i]; succeeded && t.gated[task.pods[i]] != nil {
			// The member has ended while its gang keeps running, so hand its pod back.
			unassigned = append(unassigned, t.gated[task.pods[i]])
			task.pods[i] = ""
		}
	}
	return unassigned
}

// podForVacancy returns the index of the unassigned pod that should fill slot i, or -1. The caller holds the lock.
func (t *Table) podForVacancy(task *TaskPods, i int, unassigned []*corev1.Pod) int {
	// A member needs no pod if it has succeeded or still has one. gatedOrMemberPods is false for an empty slot and for
	// a deleted pod.
	if _, succeeded := task.succeeded[i]; succeeded || len(unassigned) == 0 || t.gatedOrMemberPods[task.pods[i]] {
		return -1
	}
	m := t.members[task.memberID(i)]
	if !m.isLive() || m.stopRequested || m.pod == nil || len(m.pod.Spec.ResourceClaims) > 0 {
		// There is no earlier GPU limit to match, so the first pod will do.
		return 0
	}
	// The replacement must request the same GPUs, because the allocation may have been trimmed to the old pod's
	// request.
	return slices.IndexFunc(unassigned, func(p *corev1.Pod) bool { return podinfo.RequestKey(p) == podinfo.RequestKey(m.pod) })
}

// startReplacement starts the pod in slot i on the allocation of the member's failed pod. If the allocation cannot be
// reused, as after a node failure, the task is requeued instead. The caller holds the lock.
func (t *Table) startReplacement(ctx context.Context, task *TaskPods, i int) {
	id := task.memberID(i)
	m := t.members[id]
	if !m.isLive() || m.podMissingSince.IsZero() || m.replacement == task.pods[i] {
		return
	}
	m.replacement = task.pods[i]
	if reason := t.whyLeaseNotReusable(task, m); reason != "" {
		m.lastExit = &runner.Exit{KilledExternally: true, LostReason: reason, Ended: time.Now()}
		t.endIfPodMissing(id, m)
		return
	}
	t.callbacks.StartReplacement(ctx, m.spec)
}

// whyLeaseNotReusable returns the reason that a replacement pod cannot reuse its member's lease (GPU allocation), or
// "".
func (t *Table) whyLeaseNotReusable(task *TaskPods, m *member) string {
	// QuotaOnlyMilli is set for a task that is admitted by quota alone, and whose GPUs kube-scheduler chooses.
	placedByGpupool := task.Request.QuotaOnlyMilli == 0
	switch {
	case m.pod != nil && podinfo.NodeFault(m.pod) != "":
		return podinfo.NodeFault(m.pod)
	case len(m.spec.Devices) == 0 && placedByGpupool: // The quota that the member still holds may not cover another pod.
		return "its pod was replaced before it had GPUs"
	case placedByGpupool && !t.nodes.AcceptsPods(m.spec.Host):
		return "its node no longer accepts pods"
	}
	return ""
}

// vacate frees a pod's slot in its task for the replacement, which may arrive immediately.
func (t *Table) vacate(taskID work.TaskID, member int, pod types.UID) {
	if task := t.tasks[taskID]; task != nil && member < len(task.pods) && task.pods[member] == pod {
		task.pods[member] = ""
	}
}

// markSucceeded records that a member has succeeded. It gets no further pod unless its task is requeued.
func (t *Table) markSucceeded(id runner.ID) {
	if task := t.tasks[id.TaskID()]; task != nil {
		if task.succeeded == nil {
			task.succeeded = map[int]uint32{}
		}
		task.succeeded[id.Member] = id.Epoch
	}
}

// Vacancy is a member of a placed task that has no pod.
type Vacancy struct {
	Since            time.Time
	NeverHadPod      bool // the member has had no pod since the task was placed
	AwaitingCreation bool // its pod is created only once others run
	Crashed          bool // its last pod failed, and the node was not the cause
	Failed           bool // its last pod failed, and was not deleted
}

// ReconcileVacancies starts the replacement pods of a placed task that are waiting, and empties the slots of members
// that have no pod. It returns those vacancies, and whether any member has a pod. sample is one of the pods that its
// members have or had.
func (t *Table) ReconcileVacancies(ctx context.Context, task *TaskPods) (vacant map[runner.ID]Vacancy, anyMemberHasPod bool, sample *corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range task.pods {
		id := task.memberID(i)
		m := t.members[id]
		if !m.isLive() {
			continue
		}
		sample = cmp.Or(sample, m.pod)
		if t.gated[task.pods[i]] != nil { // The replacement may have arrived before Update recorded this epoch.
			t.startReplacement(ctx, task, i)
		}
		if t.gated[task.pods[i]] != nil || m.hasPod() {
			anyMemberHasPod = true
			continue
		}

		v := Vacancy{Since: m.podMissingSince, NeverHadPod: m.podMissingSince.IsZero(), AwaitingCreation: m.awaitingCreation}
		v.Failed = m.lastExit != nil && m.pod != nil && !podinfo.DeletedBefore(m.pod, m.lastExit.Ended)
		if v.NeverHadPod {
			v.Since = m.startedAt
		}
		v.Crashed = v.Failed && !m.lastExit.KilledExternally
		if vacant == nil {
			vacant = map[runner.ID]Vacancy{}
		}
		task.pods[i] = ""
		vacant[id] = v
	}
	return vacant, anyMemberHasPod, sample
}

// EndMemberWithoutPod ends a member that has no pod. If exit is nil, the exit of the member's last pod is used.
func (t *Table) EndMemberWithoutPod(id runner.ID, exit *runner.Exit) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[id]
	if !m.isLive() {
		return
	}
	if exit != nil {
		exit.Ended = time.Now()
		m.lastExit = exit
	}
	if m.awaitingCreation { // It never had a pod. Mark the pod as missing, so that endIfPodMissing ends the member.
		m.podMissingSince = time.Now()
	}
	t.endIfPodMissing(id, m)
	t.notify()
}
