package members

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// When the intake suspends a queued job, the job's controller takes a moment to delete the gated pods. They are hidden
// meanwhile, so that none is started.

// Hide takes gated pods out of the table. It does nothing, and returns false, if one of the tasks has begun to start.
func (t *Table) Hide(pods []*corev1.Pod, tasks []work.TaskID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, m := range t.members { // map order is irrelevant: any one is enough
		if m.isLive() && slices.Contains(tasks, id.TaskID()) {
			return false
		}
	}
	for _, p := range pods {
		if t.gated[p.UID] == nil {
			continue
		}
		t.hidden[p.UID] = t.asObserved(p)
		t.updateControllerPods(p, true /* gone */)
		delete(t.gated, p.UID)
		delete(t.gatedOrMemberPods, p.UID)
		delete(t.resourceClaimGPUs, p.UID)
	}
	return true
}

// AsObserved undoes SetResourceClaimGPUs for a copy of a gated pod.
func (t *Table) AsObserved(p *corev1.Pod) *corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.asObserved(p)
}

func (t *Table) asObserved(p *corev1.Pod) *corev1.Pod {
	if current := t.gated[p.UID]; current != nil {
		return podinfo.WithoutGPUs(current, t.resourceClaimGPUs[p.UID].GPUs)
	}
	return p
}

// AnyHidden reports whether one of some pods is hidden, and has not been deleted yet.
func (t *Table) AnyHidden(pods []*corev1.Pod) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(pods, func(p *corev1.Pod) bool { return t.hidden[p.UID] != nil })
}

// Unhide lets those of some pods arrive again that are still hidden.
func (t *Table) Unhide(pods []*corev1.Pod) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range pods {
		if latest := t.hidden[p.UID]; latest != nil {
			delete(t.hidden, p.UID)
			t.updateControllerPods(latest, false /* gone */)
			t.update(latest, false /* gone */)
		}
	}
}

// AwaitsFirstPod reports whether a member of a task is being started, and has no pod yet.
func (t *Table) AwaitsFirstPod(task *TaskPods) bool {
	return t.anyMember(task, func(m *member) bool { return m.isLive() && m.pod == nil })
}

// HasPod reports whether a member of a task has a pod that has not ended.
func (t *Table) HasPod(task *TaskPods) bool { return t.anyMember(task, (*member).hasPod) }

// HasStartedMember reports whether a member of a task has a pod, or waits for the replacement of one.
func (t *Table) HasStartedMember(task *TaskPods) bool {
	return t.anyMember(task, func(m *member) bool { return m.isLive() && (m.pod != nil || !m.podMissingSince.IsZero()) })
}

func (t *Table) anyMember(task *TaskPods, is func(*member) bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range task.pods {
		if is(t.members[task.memberID(i)]) {
			return true
		}
	}
	return false
}

// GiveUpFirstPods ends those members, so that their starts return.
func (t *Table) GiveUpFirstPods(task *TaskPods, why string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range task.pods {
		if m := t.members[task.memberID(i)]; m.isLive() && m.pod == nil {
			m.stopRequested = true
			t.end(task.memberID(i), m, &runner.Exit{KilledExternally: true, LostReason: why, Ended: time.Now()})
		}
	}
	t.notify()
}
