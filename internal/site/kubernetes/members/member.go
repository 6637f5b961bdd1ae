package members

import (
	"cmp"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// member is a started member of a task: its pod, and how it ended.
type member struct {
	pod     *corev1.Pod   // nil while it is being created, or if there never was one
	exit    *runner.Exit  // nil while it may still run
	stopped bool          // Stop was called
	unseen  int           // 1 + the resyncs since its pod was started; 0 once the informer has delivered the pod
	refused string        // why there never was a pod
	updated chan struct{} // closed and replaced at each change

	spec        runner.Spec  // kept for starting a replacement pod
	vacantSince time.Time    // zero while it has a pod
	lastExit    *runner.Exit // of the pod that left, if known

	awaited bool      // its pod is created only once others of its gang run
	since   time.Time // when its start, or that of its latest pod, began

	replacement types.UID // the last pod that was started in its place
	// unschedulableSince is when kube-scheduler first rejected its pod, or zero. The pod's own condition
	// has been false since it was gated.
	unschedulableSince time.Time
}

// notify wakes the goroutines that wait for a change of the member.
func (m *member) notify() {
	close(m.updated)
	m.updated = make(chan struct{})
}

// deviceIDs returns the devices that a pinned pod was assigned.
func deviceIDs(p *corev1.Pod) (out []string) {
	for text := range strings.SplitSeq(p.Annotations[podinfo.AnnotationNumbers], ",") {
		if text != "" {
			out = append(out, inventory.DeviceID(p.Spec.NodeName, text))
		}
	}
	return out
}

// exitOf returns how a pod has ended, or nil. A disruption requeues its task. One of gpupool's own
// pods that cannot start counts as ended, while an adopted one is left to its controller.
func exitOf(p *corev1.Pod, adopted bool) *runner.Exit {
	x := runner.Exit{Ended: time.Now(), Down: podinfo.IsDisrupted(p) || wrapper.LacksShell(p)}
	for _, s := range p.Status.ContainerStatuses {
		if t := s.State.Terminated; t != nil {
			x.Ended = cmp.Or(t.FinishedAt.Time, x.Ended)
			if x.Code == 0 {
				x.Code, x.OOM = int(t.ExitCode), t.Reason == "OOMKilled"
			}
		} else if w := s.State.Waiting; w != nil && !adopted && podinfo.IsStartError(w.Reason) && !awaitsSecret(p, w) {
			x.Code = exitCannotStart
			return &x
		}
	}
	switch p.Status.Phase {
	case corev1.PodSucceeded:
		return &x
	case corev1.PodFailed:
		if why := podinfo.NodeFault(p); why != "" {
			x.Down, x.Lost = true, why
		} else if code, what := podinfo.FailedInit(p); code != 0 && !x.Down {
			x.Code, x.Lost = code, what
		} else if x.Code == 0 {
			x.Lost = strings.TrimSpace("the cluster terminated its pod: " + p.Status.Reason + " " + p.Status.Message)
		}
		return &x
	case corev1.PodPending, corev1.PodRunning, corev1.PodUnknown:
	}
	return nil
}

// awaitsSecret reports whether the kubelet has only been quicker than the creation of the pod's Secret. It tries again.
func awaitsSecret(p *corev1.Pod, w *corev1.ContainerStateWaiting) bool {
	return p.Annotations[podinfo.AnnotationSecrets] != "" && strings.Contains(w.Message, `secret "`+p.Name+`" not found`)
}

// exitCannotStart is the exit code of a container that could not be created, as in podman and
// docker.
const exitCannotStart = 125

// waitReason returns Kubernetes' message about why a member's pod is not running, or "".
func (m *member) waitReason() string {
	if m.pod == nil {
		return m.refused
	}
	if text := podinfo.CrashLoop(m.pod); text != "" {
		return text
	}
	for _, s := range slices.Concat(m.pod.Status.InitContainerStatuses, m.pod.Status.ContainerStatuses) {
		if w := s.State.Waiting; w != nil && w.Message != "" {
			return w.Reason + ": " + w.Message
		}
	}
	if text := podinfo.SchedulingFailure(m.pod).Message; text != "" {
		return text
	}
	for i, s := range m.pod.Status.InitContainerStatuses {
		if s.State.Running != nil && i < len(m.pod.Spec.InitContainers) && m.pod.Spec.InitContainers[i].RestartPolicy == nil {
			return "its init container " + s.Name + " is running"
		}
	}
	return ""
}

// state returns the member's state for the runner.
func (m *member) state() runner.State {
	switch {
	case m.exit != nil:
		return runner.Exited
	case !m.vacantSince.IsZero(): // It waits for a replacement pod.
		return runner.Running
	case m.pod != nil && m.pod.Status.Phase == corev1.PodRunning:
		return runner.Running
	}
	return runner.Starting
}

// adoptedExit turns the exit of an adopted pod into that of its member. The member ends with its
// pod if that has succeeded, was stopped, or has no controller. Otherwise it keeps its GPUs for the
// next pod, and the result is nil.
func (m *member) adoptedExit(x *runner.Exit, gone bool) *runner.Exit {
	owner := metav1.GetControllerOf(m.pod)
	switch {
	case x == nil && !gone:
		return nil
	case x != nil && x.Code == 0 && x.Lost == "" && !gone && owner != nil && m.pod.Spec.RestartPolicy != corev1.RestartPolicyAlways && !(m.stopped && podinfo.DeletedBefore(m.pod, x.Ended)):
		return x
	case m.stopped: // Exit code 0 after SIGTERM is a clean shutdown, not a success.
		return &runner.Exit{Code: 143, Signal: "SIGTERM", Down: m.pod.Spec.NodeName == "", Ended: time.Now()}
	case owner == nil:
		if x != nil && podinfo.NodeFault(m.pod) != "" { // there will be no other pod to requeue it for
			x.Down = false
		}
		return x
	case m.vacantSince.IsZero():
		m.vacantSince, m.lastExit = time.Now(), x
	}
	return nil
}

// isMisplaced reports whether an adopted pod's binding differs from its lease, which must then be moved.
func (m *member) isMisplaced() bool {
	if m.spec.Adopted == "" || m.pod == nil || m.exit != nil || m.stopped || !m.vacantSince.IsZero() || podinfo.IsPinned(m.pod) {
		return false
	}
	if node := m.pod.Spec.NodeName; node != "" {
		return node != m.spec.Host || len(m.spec.Devices) == 0
	}
	return len(m.spec.Devices) > 0 && m.isRejected()
}

// isRejected reports whether an adopted member's pod has been left unbound for so long that it will not get its node.
func (m *member) isRejected() bool {
	if m.unschedulableSince.IsZero() {
		return false
	}
	wait := unschedulableWait
	switch {
	case podinfo.HasClaimTemplate(m.pod) && podinfo.IsPinned(m.pod): // kube-scheduler may learn of its claims late
		wait = podinfo.BindTimeout
	case !podinfo.IsUnschedulable(m.pod):
		wait = undecidedWait
	case m.pod.Status.NominatedNodeName == m.spec.Host:
		wait = nominatedWait
	}
	return time.Since(m.unschedulableSince) > wait
}

// How long a pod keeps its GPUs while kube-scheduler finds no node for it. The first verdict is often
// stale: kube-scheduler may not have seen the previous pod end yet. If it keeps the nomination, it is
// probably preempting pods of a lower PriorityClass there, such as an autoscaler's placeholders.
const (
	unschedulableWait = 3 * time.Second
	nominatedWait     = time.Minute
	// undecidedWait is for a pod that another scheduler should bind, or whose binding is refused.
	undecidedWait = 15 * time.Second
)
