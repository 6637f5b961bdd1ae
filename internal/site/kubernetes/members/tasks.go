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

// TaskPods is an adopted task and the pods that are its members. Only the intake changes Adopted, through Update.
type TaskPods struct {
	site.Adopted
	pods      []types.UID    // by member; "" = there is none now
	retired   map[int]uint32 // members that have succeeded, with the epoch; they get no other pod
	abandoned bool           // its controller creates no more pods
}

// NewTaskPods assigns pods to the first members of a task. Call Table.Add to register the result.
func NewTaskPods(a site.Adopted, pods []*corev1.Pod) *TaskPods {
	k := &TaskPods{Adopted: a, pods: make([]types.UID, a.Members)}
	for i, p := range pods {
		k.pods[i] = p.UID
	}
	return k
}

func (k *TaskPods) program(member int) runner.ID {
	return runner.ID{Task: uint64(k.Task), Epoch: k.Epoch, Member: member}
}

// Restore loads the adopted tasks of the journal.
func (t *Table) Restore(all []site.Adopted) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, a := range all {
		k := NewTaskPods(a, nil)
		t.tasks[a.Task] = k
		for i, p := range a.Parts {
			s := runner.Spec{ID: k.program(i), Host: p.Host, Devices: inventory.DevicesOf(p.Slices), Adopted: a.Name}
			s.CPUMilli = a.Request.CPUMilli
			s.MemoryMiB = a.Request.MemMiB
			s.Members = a.Members
			if p.Done {
				t.retire(s.ID)
			}
			t.nodes.Assign(OwnerOfProgram(s.ID), inventory.Assignment{Host: p.Host, GPUs: s.Devices})
			t.nodes.SetBudget(OwnerOfProgram(s.ID), s)
			if m := t.members[s.ID]; m != nil && m.pod != nil {
				k.pods[i] = m.pod.UID
				m.spec = s
			} else if m == nil && p.Ungated { // Its pod disappeared while the server was down.
				t.members[s.ID] = &member{spec: s, vacantSince: time.Now(), updated: make(chan struct{})}
			}
		}
	}
}

// Add records a task that the engine has accepted.
func (t *Table) Add(k *TaskPods) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tasks[k.Task] = k
	t.notify() // A start may already be waiting in AwaitGated.
}

// Update records a task's latest state in the engine.
func (t *Table) Update(k *TaskPods, a site.Adopted) {
	t.mu.Lock()
	defer t.mu.Unlock()
	k.Adopted = a
	maps.DeleteFunc(k.retired, func(_ int, epoch uint32) bool { return a.Queued || a.Epoch > epoch })
}

// Remove drops a task that has ended, and returns its pods that are still gated.
func (t *Table) Remove(k *TaskPods) []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.tasks, k.Task)
	pods, _ := t.gatedPodsLocked(k)
	return pods
}

// Abandon fails the starts that wait for a task's pods.
func (t *Table) Abandon(k *TaskPods) {
	t.mu.Lock()
	defer t.mu.Unlock()
	k.abandoned = true
	t.notify()
}

// GatedPodsOf returns the gated pods of a task, and whether they are enough for it to be placed.
func (t *Table) GatedPodsOf(k *TaskPods) (pods []*corev1.Pod, enough bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.gatedPodsLocked(k)
}

func (t *Table) gatedPodsLocked(k *TaskPods) (pods []*corev1.Pod, enough bool) {
	for _, uid := range k.pods {
		if p := t.gated[uid]; p != nil {
			pods = append(pods, p)
		}
	}
	return pods, len(pods) == len(k.pods) || len(pods) > 0 && podinfo.IsStaggered(k.Name)
}

// Places counts the members of a task that have not succeeded, and reports whether any member lacks a pod.
func (t *Table) Places(k *TaskPods) (n int, vacant bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return k.Members - len(k.retired), slices.Contains(k.pods, "")
}

// VacateUngated frees the slots of a queued task whose pods are no longer gated.
func (t *Table) VacateUngated(k *TaskPods) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, uid := range k.pods {
		if t.gated[uid] == nil {
			k.pods[i] = ""
		}
	}
}

// IsVacating reports whether a pod of a gang is terminating, and so will leave its place to another.
func (t *Table) IsVacating(k *TaskPods) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range k.pods {
		m := t.members[k.program(i)]
		if k.Members > 1 && m != nil && m.exit == nil && !m.stopped && m.vacantSince.IsZero() && m.pod != nil && m.pod.DeletionTimestamp != nil {
			return true
		}
	}
	return false
}

// Fill gives gated pods to the members of a task that lack one, and returns the pods that are left.
func (t *Table) Fill(ctx context.Context, k *TaskPods, free []*corev1.Pod) []*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range k.pods {
		if at := t.podForVacancy(k, i, free); at >= 0 {
			k.pods[i] = free[at].UID
			free[at] = free[0]
			free = free[1:]
			t.replace(ctx, k, i)
			t.notify()
		}
		if _, retired := k.retired[i]; retired && t.gated[k.pods[i]] != nil { // Its loose gang runs on without it.
			free = append(free, t.gated[k.pods[i]])
			k.pods[i] = ""
		}
	}
	return free
}

// podForVacancy returns the index of the pod that takes a member's place, or -1. The caller holds the lock.
func (t *Table) podForVacancy(k *TaskPods, i int, free []*corev1.Pod) int {
	if _, retired := k.retired[i]; retired || len(free) == 0 || t.live[k.pods[i]] { // An empty slot is never live, nor is a deleted pod's.
		return -1
	}
	m := t.members[k.program(i)]
	if m == nil || m.exit != nil || m.stopped || m.pod == nil || len(m.pod.Spec.ResourceClaims) > 0 {
		return 0
	}
	return slices.IndexFunc(free, func(p *corev1.Pod) bool { return podinfo.RequestKey(p) == podinfo.RequestKey(m.pod) }) // The lease may have been trimmed to the old pod's request.
}

// replace has a new pod started in the place of a member's failed one. If the node caused the failure, the task is
// requeued instead. The caller holds the lock.
func (t *Table) replace(ctx context.Context, k *TaskPods, i int) {
	id := k.program(i)
	m := t.members[id]
	if m == nil || m.exit != nil || m.vacantSince.IsZero() || m.replacement == k.pods[i] {
		return
	}
	m.replacement = k.pods[i]
	if why := t.whyNotInPlace(k, m); why != "" {
		m.lastExit = &runner.Exit{Down: true, Lost: why, Ended: time.Now()}
		t.endVacant(id, m)
		return
	}
	t.on.Replacement(ctx, m.spec)
}

// whyNotInPlace returns the reason that a replacement pod cannot reuse its member's lease, or "".
func (t *Table) whyNotInPlace(k *TaskPods, m *member) string {
	switch {
	case m.pod != nil && podinfo.NodeFault(m.pod) != "":
		return podinfo.NodeFault(m.pod)
	case len(m.spec.Devices) == 0 && k.Request.QuotaMilli == 0: // its charge may be too small for another pod
		return "its pod was replaced before it had GPUs"
	case k.Request.QuotaMilli == 0 && !t.nodes.AcceptsPods(m.spec.Host):
		return "its node no longer accepts pods"
	}
	return ""
}

// vacate frees a pod's place in its task for the next pod, which may arrive at once.
func (t *Table) vacate(task work.TaskID, member int, pod types.UID) {
	if k := t.tasks[task]; k != nil && member < len(k.pods) && k.pods[member] == pod {
		k.pods[member] = ""
	}
}

// retire closes a member's place until its task is requeued: the member has succeeded, and its gang may run on.
func (t *Table) retire(id runner.ID) {
	if k := t.tasks[work.TaskID(id.Task)]; k != nil {
		if k.retired == nil {
			k.retired = map[int]uint32{}
		}
		k.retired[id.Member] = id.Epoch
	}
}

// Vacancy is a member of a placed task that has no pod.
type Vacancy struct {
	Since     time.Time
	Unstarted bool // it has had none since the task was placed
	Awaited   bool // its pod is created only once others run
	Crashed   bool // it failed through no fault of its node
	Failed    bool // its last pod failed, and was not deleted
}

// VacanciesOf lists the vacancies of a placed task, and reports whether any member has a pod. sample is one of
// the pods that its members have or had.
func (t *Table) VacanciesOf(ctx context.Context, k *TaskPods) (vacant map[runner.ID]Vacancy, occupied bool, sample *corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range k.pods {
		id := k.program(i)
		m := t.members[id]
		if m == nil || m.exit != nil {
			continue
		}
		sample = cmp.Or(sample, m.pod)
		if t.gated[k.pods[i]] != nil { // it may have arrived before the intake knew of this epoch
			t.replace(ctx, k, i)
		}
		if t.gated[k.pods[i]] != nil || m.vacantSince.IsZero() && m.pod != nil {
			occupied = true
			continue
		}
		v := Vacancy{Since: m.vacantSince, Unstarted: m.vacantSince.IsZero(), Awaited: m.awaited}
		v.Failed = m.lastExit != nil && m.pod != nil && !podinfo.DeletedBefore(m.pod, m.lastExit.Ended)
		if v.Unstarted {
			v.Since = m.since
		}
		v.Crashed = v.Failed && !m.lastExit.Down
		if vacant == nil {
			vacant = map[runner.ID]Vacancy{}
		}
		k.pods[i] = ""
		vacant[id] = v
	}
	return vacant, occupied, sample
}

// Release ends a member that has no pod, with an exit, or else as its last pod did.
func (t *Table) Release(id runner.ID, x *runner.Exit) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[id]
	if m == nil || m.exit != nil {
		return
	}
	if x != nil {
		x.Ended, m.lastExit = time.Now(), x
	}
	if m.awaited {
		m.vacantSince = time.Now()
	}
	t.endVacant(id, m)
	t.notify()
}
