package members

import (
	"context"
	"errors"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A member is one pod slot of a task. It has ended once its exit is set. While its podMissingSince is set, it is
// waiting for a replacement pod, and its pod field may still hold the previous one.

// await waits until a member satisfies a condition. It returns nil for an unknown member.
func (t *Table) await(ctx context.Context, id runner.ID, satisfied func(*member) bool) (*member, error) {
	for {
		t.mu.Lock()
		m := t.members[id]
		if m == nil || satisfied(m) {
			t.mu.Unlock()
			return m, nil
		}
		updated := m.updated
		t.mu.Unlock()
		select {
		case <-updated:
		case <-ctx.Done():
			return m, ctx.Err()
		}
	}
}

// AwaitBound waits until a member's pod is bound or gone. If ctx ends first, rejected reports whether the pod has
// been unschedulable for too long.
func (t *Table) AwaitBound(ctx context.Context, id runner.ID) (pod *corev1.Pod, rejected bool, err error) {
	_, err = t.await(ctx, id, func(m *member) bool {
		pod, rejected = m.pod, m.isRejected()
		return m.exit != nil || !m.podMissingSince.IsZero() || pod != nil && pod.Spec.NodeName != ""
	})
	return pod, rejected, err
}

// AwaitKubelet waits until the kubelet has accepted or rejected a member's pod, or ctx ends, and returns that pod.
func (t *Table) AwaitKubelet(ctx context.Context, id runner.ID) (pod *corev1.Pod) {
	t.await(ctx, id, func(m *member) bool { //nolint:errcheck // without an answer it counts as started
		pod = m.pod
		return m.exit != nil || pod == nil || pod.Status.StartTime != nil || pod.Status.Phase != corev1.PodPending
	})
	return pod
}

// AwaitExit waits until a member has ended.
func (t *Table) AwaitExit(ctx context.Context, id runner.ID) (runner.Status, error) {
	m, err := t.await(ctx, id, func(m *member) bool { return m.exit != nil })
	if err != nil {
		return runner.Status{}, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return statusOf(id, m), nil
}

// AwaitOutput waits until a member has started, if follow is set. If the member ended without a container, it returns
// the reason.
func (t *Table) AwaitOutput(ctx context.Context, id runner.ID, follow bool) (startFailure string, err error) {
	m, err := t.await(ctx, id, func(m *member) bool { return !follow || m.state() != runner.Starting })
	if err != nil {
		return "", err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if m != nil && m.exit != nil && (m.pod == nil || m.exit.Code == exitCannotStart) {
		startFailure = m.waitReason()
	}
	return startFailure, nil
}

// AwaitGated waits until a member has a gated pod (one that waits for gpupool to admit it), and returns that pod. After an
// eviction, the pod's controller takes a while to create another.
func (t *Table) AwaitGated(ctx context.Context, id runner.ID) (*corev1.Pod, error) {
	var reported types.UID
	for {
		t.mu.Lock()
		if m := t.members[id]; !m.isLive() {
			t.mu.Unlock()
			return nil, errors.New("it was stopped before it had a pod")
		}
		if task := t.tasks[id.TaskID()]; task != nil && id.Member < len(task.pods) {
			switch p := t.gated[task.pods[id.Member]]; {
			case p == nil, p.UID == reported:
			case standin.Is(p): // The intake must resume its job.
				reported = p.UID
				t.enqueueReconcile(p)
			default:
				t.mu.Unlock()
				return p, nil
			}
			if task.abandoned {
				t.mu.Unlock()
				return nil, errors.New("its controller no longer creates a pod for it")
			}
		}
		changed := t.changed
		t.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, errors.New("its controller has not created a replacement pod yet")
		}
	}
}

// AwaitPodCreated is AwaitGated for a member whose pod is created only once others of its gang run. It returns no pod
// and no error if the member has ended meanwhile.
func (t *Table) AwaitPodCreated(ctx context.Context, id runner.ID) (*corev1.Pod, error) {
	t.withMember(id, func(m *member) { m.awaitingCreation = true })
	pod, err := t.AwaitGated(ctx, id)
	ended := true // A member that is no longer known counts as ended.
	t.withMember(id, func(m *member) {
		m.awaitingCreation = false
		ended = m.exit != nil
	})
	if ended {
		return nil, nil
	}
	return pod, err
}

// Status is the state of a member.
func (t *Table) Status(id runner.ID) runner.Status {
	t.mu.Lock()
	defer t.mu.Unlock()
	return statusOf(id, t.members[id])
}

// List returns the state of all members.
func (t *Table) List() []runner.Status {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make([]runner.Status, 0, len(t.members))
	for id, m := range t.members { // map order is irrelevant: the result is unordered
		out = append(out, statusOf(id, m))
	}
	return out
}

func statusOf(id runner.ID, m *member) runner.Status {
	if m == nil {
		return runner.Status{ID: id, State: runner.Exited, Exit: &runner.Exit{LostReason: "its pod does not exist"}}
	}
	return runner.Status{ID: id, State: m.state(), Exit: m.exit, WaitReason: m.waitReason()}
}

// Running returns the pod of a running member, or runner.ErrNotRunning.
func (t *Table) Running(id runner.ID) (*corev1.Pod, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[id]; m.hasPod() && m.state() == runner.Running {
		return m.pod, nil
	}
	return nil, runner.ErrNotRunning
}

// Started returns the pods that have been started for members, and are still there.
func (t *Table) Started() map[work.Owner]*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[work.Owner]*corev1.Pod{}
	for id, m := range t.members { // map order is irrelevant: the result is a map
		if m.hasPod() && m.pod.Status.StartTime != nil {
			out[id.Owner()] = m.pod
		}
	}
	return out
}
