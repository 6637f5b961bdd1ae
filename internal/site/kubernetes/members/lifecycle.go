package members

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A member is one pod slot of a task. It enters the table with Register, has ended once its exit is set, and leaves with
// Forget. These methods only keep the records: their callers create, ungate and delete the pods.

// Register records a task's member before its pod is created, so that an immediate exit is not missed. For a member
// that is already registered it returns the pod, if any.
func (t *Table) Register(s runner.Spec) (pod *corev1.Pod, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[s.ID]; m != nil {
		return m.pod, true
	}
	t.members[s.ID] = &member{spec: s, startedAt: time.Now(), updated: make(chan struct{})}
	return nil, false
}

// withMember calls f with the lock held, if the member is known.
func (t *Table) withMember(id runner.ID, f func(*member)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[id]; m != nil {
		f(m)
	}
}

// FailWithoutPod ends a member whose pod cannot be created, with the shell's exit code for "cannot execute".
func (t *Table) FailWithoutPod(id runner.ID, cause error) {
	t.withMember(id, func(m *member) {
		m.startFailure = cause.Error()
		m.exit = &runner.Exit{Code: 126, Ended: time.Now()}
		m.notify()
	})
}

// FailPending gives up on a member whose containers have not been created. Forget then has its pod deleted.
func (t *Table) FailPending(id runner.ID, why string) {
	t.withMember(id, func(m *member) {
		if m.state() == runner.Starting {
			m.startFailure = why
			t.end(id, m, &runner.Exit{Code: exitCannotStart, Ended: time.Now()})
		}
	})
}

// Drop removes a member whose start has returned an error. For a member that has ended, use Forget.
func (t *Table) Drop(id runner.ID) {
	t.withMember(id, func(*member) { delete(t.members, id) })
}

// FailStart ends a member whose start has failed in the background.
func (t *Table) FailStart(id runner.ID, err error) {
	t.withMember(id, func(m *member) {
		if m.exit == nil {
			t.end(id, m, &runner.Exit{KilledExternally: true, LostReason: err.Error(), Ended: time.Now()})
		}
	})
}

// NoteStarted records a pod that has just been created or ungated, unless the informer has
// delivered it already.
func (t *Table) NoteStarted(id runner.ID, pod *corev1.Pod) {
	t.withMember(id, func(m *member) {
		if m.pod == nil || m.pod.UID != pod.UID {
			t.update(pod, false /* gone */)
			m.resyncsUnobserved = 1 // Start to count resyncs until the informer delivers the pod (see UnobservedPods).
		}
	})
}

// AbortBinding records a stop request for a member before its unbound pod is removed, and returns the reason that the
// pod was pending.
func (t *Table) AbortBinding(id runner.ID) (reason string) {
	t.withMember(id, func(m *member) {
		reason = m.waitReason()
		t.markStopRequested(id, m)
	})
	return cmp.Or(reason, "it has not responded yet")
}

// markStopRequested records a stop request, and frees the pod's slot in its task. The caller holds the lock.
func (t *Table) markStopRequested(id runner.ID, m *member) {
	m.stopRequested = true
	if m.pod != nil {
		t.vacate(id.TaskID(), id.Member, m.pod.UID)
	}
}

// Stop records a stop request, and returns the pod to delete or evict, or nil if the member has already ended.
// soleMember is true if the task has no other member.
func (t *Table) Stop(id runner.ID) (pod *corev1.Pod, soleMember bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[id]
	if !m.isLive() {
		return nil, false, nil
	}
	t.markStopRequested(id, m)
	t.endIfPodMissing(id, m) // This sets m.exit if the member was waiting for a replacement pod.
	if m.awaitingCreation {  // Its controller has not created a pod yet, so there is none to stop.
		t.end(id, m, &runner.Exit{Code: 143, Signal: "SIGTERM", Ended: time.Now()})
		t.notify()
	}
	switch {
	case m.exit != nil:
		return nil, false, nil
	case m.pod == nil:
		return nil, false, errors.New("its pod is being created")
	}
	return m.pod, m.spec.Members == 1, nil
}

// WhyStopping returns the scheduler's reason for stopping a task. final is true if the task must not restart. Before
// StartTracking has provided the queue, it falls back to the state that was passed to Restore.
func (t *Table) WhyStopping(task work.TaskID) (reason work.Reason, final bool) {
	t.mu.Lock()
	queue, restored := t.queue, t.tasks[task]
	t.mu.Unlock()
	switch {
	case queue != nil:
		return queue.StopReason(task)
	case restored != nil && restored.Idle:
		return work.Reason{Code: work.Idle}, false
	}
	return work.Reason{}, false
}

// maxEndedPods is how many pods that have ended are kept for their output.
const maxEndedPods = 1000

// Forget drops a member that has ended, and returns its pod, if any. podToPrune is the NAMESPACE/NAME of the oldest
// ended pod if maxEndedPods has been reached, or "". The caller must delete that pod.
func (t *Table) Forget(id runner.ID) (pod *corev1.Pod, containerCreated bool, podToPrune string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[id]
	if m == nil || m.pod == nil {
		// Without a pod, an ended member is dropped only if it is adopted, meaning that another controller creates its
		// pods. Any other member is kept, because its start failure is shown instead of the logs.
		if m != nil && m.exit != nil && m.spec.AdoptedWorkload != "" {
			delete(t.members, id)
		}
		return nil, false, "", nil
	}
	if m.exit == nil {
		return nil, false, "", fmt.Errorf("pod %s is still running and cannot be removed", m.pod.Name)
	}
	if len(t.ended) >= maxEndedPods {
		podToPrune = t.ended[0]
	}
	containerCreated = m.exit.Code != exitCannotStart
	delete(t.members, id)
	if !containerCreated { // Keep the failure reason, which is shown instead of the logs.
		t.members[id] = &member{startFailure: m.waitReason(), exit: m.exit, updated: make(chan struct{})}
	}
	return m.pod, containerCreated, podToPrune, nil
}

// Free releases a member's devices, unless its pod still has them.
func (t *Table) Free(o work.Owner) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[runner.IDOf(o)]; m.isLive() && m.pod != nil {
		return driver.ErrInUse.Errorf("pod %s still has the GPUs", m.pod.Name)
	}
	t.nodes.Unassign(o)
	return nil
}
