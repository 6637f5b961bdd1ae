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

// member tracks one started member (pod slot) of a task: its current pod, and how it ended. The pod is either created
// by gpupool or adopted from another controller, such as a Job.
type member struct {
	pod               *corev1.Pod  // nil while it is being created, or if there never was one
	exit              *runner.Exit // nil while it may still run
	stopRequested     bool
	resyncsUnobserved int           // 1 + the resyncs at which the informer still lacked the pod; 0 once it has the pod
	startFailure      string        // why there never was a pod, or why it was given up
	updated           chan struct{} // closed and replaced at each change

	spec            runner.Spec  // kept for starting a replacement pod
	podMissingSince time.Time    // zero unless the member is waiting for a replacement pod
	lastExit        *runner.Exit // of the previous pod, if known

	commandExit *runner.Exit // of one of gpupool's own pods, while its sidecars keep it alive

	awaitingCreation bool      // its pod is created only once others of its gang run
	startedAt        time.Time // when the member or its latest pod began to start

	replacement types.UID // the last replacement pod that was started
	// unschedulableSince is when kube-scheduler first rejected the pod, or zero. The timestamp of the PodScheduled
	// condition cannot be used, because that condition has been false since the pod was gated.
	unschedulableSince time.Time
}

// notify wakes the goroutines that wait for a change of the member.
func (m *member) notify() {
	close(m.updated)
	m.updated = make(chan struct{})
}

// deviceIDs returns the devices that a pod was assigned. Only a pod that is pinned to its node by a required
// affinity records them.
func deviceIDs(p *corev1.Pod) (out []string) {
	for text := range strings.SplitSeq(p.Annotations[podinfo.AnnotationGPUNumbers], ",") {
		if text != "" {
			out = append(out, inventory.DeviceID(p.Spec.NodeName, text))
		}
	}
	return out
}

// exitOf returns how a pod has ended, or nil. A disruption requeues its task. One of gpupool's own
// pods that cannot start counts as ended, while an adopted one is left to its controller.
// In the result, KilledExternally marks a disruption, and LostReason explains a failure that the exit code does not.
func exitOf(p *corev1.Pod, adopted bool) *runner.Exit {
	if !adopted {
		p = podinfo.WithoutSidecars(p)
	}
	exit := runner.Exit{Ended: time.Now(), KilledExternally: podinfo.IsDisrupted(p) || wrapper.LacksShell(p)}
	for _, s := range p.Status.ContainerStatuses {
		if t := s.State.Terminated; t != nil {
			exit.Ended = cmp.Or(t.FinishedAt.Time, exit.Ended)
			if exit.Code == 0 {
				exit.Code, exit.OOM = int(t.ExitCode), t.Reason == "OOMKilled"
			}
		}
	}
	if !adopted && podinfo.StartError(p) != nil {
		exit.Code = exitCannotStart
		return &exit
	}
	switch p.Status.Phase {
	case corev1.PodSucceeded:
		return &exit
	case corev1.PodFailed:
		if reason := podinfo.NodeFault(p); reason != "" {
			exit.KilledExternally, exit.LostReason = true, reason
		} else if code, message := podinfo.FailedInit(p); code != 0 && !exit.KilledExternally {
			exit.Code, exit.LostReason = code, message
		} else if exit.Code == 0 {
			exit.LostReason = strings.TrimSpace("the cluster terminated its pod: " + p.Status.Reason + " " + p.Status.Message)
		}
		return &exit
	}
	return nil
}

// exitCannotStart is the exit code of a container that could not be created, as in podman and
// docker.
const exitCannotStart = 125

// waitReason returns Kubernetes' message about why a member's pod is not running, or "".
func (m *member) waitReason() string {
	if m.pod == nil || m.startFailure != "" {
		return m.startFailure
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
	if name := podinfo.RunningInit(m.pod); name != "" {
		return "its init container " + name + " is running"
	}
	return ""
}

// state returns the member's state for the runner.
func (m *member) state() runner.State {
	switch {
	case m.exit != nil:
		return runner.Exited
	case !m.podMissingSince.IsZero(): // It waits for a replacement pod.
		return runner.Running
	case m.pod != nil && m.pod.Status.Phase == corev1.PodRunning:
		return runner.Running
	}
	return runner.Starting
}

// adoptedExit turns the exit of an adopted pod into that of its member. The member ends if the pod
// has succeeded, was stopped, or has no controller. Otherwise the member keeps its GPUs for the next pod:
// adoptedExit records in the member that it waits for a replacement, and returns nil.
func (m *member) adoptedExit(podExit *runner.Exit, gone bool) *runner.Exit {
	owner := metav1.GetControllerOf(m.pod)
	switch {
	case podExit == nil && !gone: // The pod has not ended.
		return nil
	case !gone && owner != nil && m.completedWork(podExit):
		return podExit
	case m.stopRequested: // Exit code 0 after SIGTERM is a clean shutdown, not a success.
		// A pod that was never bound has not run, so it counts as disrupted.
		return &runner.Exit{Code: 143, Signal: "SIGTERM", KilledExternally: m.pod.Spec.NodeName == "", Ended: time.Now()}
	case owner == nil:
		if podExit != nil && podinfo.NodeFault(m.pod) != "" { // Do not requeue the task: no controller will recreate the pod.
			podExit.KilledExternally = false
		}
		return podExit
	case m.podMissingSince.IsZero(): // Begin to wait for the controller's replacement pod.
		m.podMissingSince, m.lastExit = time.Now(), podExit
	}
	return nil
}

// completedWork reports whether an adopted pod did its work, as opposed to exiting with code 0 because it was stopped.
func (m *member) completedWork(exit *runner.Exit) bool {
	if exit.Code != 0 || exit.LostReason != "" || podinfo.RunsIndefinitely(m.pod) {
		return false
	}
	runsAgain := podinfo.RerunsIfInterrupted(m.pod) && m.pod.DeletionTimestamp != nil
	wasStopped := m.stopRequested && podinfo.DeletedBefore(m.pod, exit.Ended)
	return !runsAgain && !wasStopped
}

func (m *member) isInPodGroup() bool {
	return m != nil && m.pod != nil && m.pod.Labels[podinfo.LabelKueueGroup] != ""
}

// isLive reports whether the member exists and has not ended.
func (m *member) isLive() bool { return m != nil && m.exit == nil }

// hasPod reports whether the member is live, and is waiting neither for its first pod nor for a replacement.
func (m *member) hasPod() bool { return m.isLive() && m.pod != nil && m.podMissingSince.IsZero() }

// isMisplaced reports whether an adopted pod's binding differs from its GPU allocation, which must then be moved.
func (m *member) isMisplaced() bool {
	hasActivePod := m.hasPod() && !m.stopRequested
	if m.spec.AdoptedWorkload == "" || !hasActivePod || podinfo.IsPinned(m.pod) {
		return false
	}
	if node := m.pod.Spec.NodeName; node != "" {
		// The pod is bound to another node, or has no GPUs allocated on this one.
		return node != m.spec.Host || len(m.spec.Devices) == 0
	}
	return len(m.spec.Devices) > 0 && m.isRejected() // It holds GPUs on a node that it will not get.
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
