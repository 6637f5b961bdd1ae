package podinfo

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// ReasonNodeLost is the status reason of a pod that podctl's MarkFailed has ended.
const ReasonNodeLost = "NodeLost"

// NodeFault returns how a failed pod's node caused the failure, or "" if it did not. The reasons are those of the
// kubelet's admission handlers (pkg/kubelet/lifecycle/predicate.go and pkg/kubelet/cm/admission/errors.go). A rejection
// that would repeat on every node, such as SysctlForbidden, is a user error and not a node fault.
func NodeFault(p *corev1.Pod) string {
	if p.Status.Phase != corev1.PodFailed {
		return ""
	}
	node, reason := p.Spec.NodeName, p.Status.Reason
	rejections := []string{"UnexpectedAdmissionError", "TopologyAffinityError", "NodeAffinity", "NodePorts", "TaintToleration", "NodeShutdown"}
	message, rejected := strings.CutPrefix(p.Status.Message, "Pod was rejected: ")
	switch {
	case reason == ReasonNodeLost:
		return p.Status.Message
	case slices.Contains(rejections, reason), strings.HasPrefix(reason, "OutOf"), reason == "Evicted" && rejected:
		return fmt.Sprintf("the kubelet of node %s rejected its pod (%s): %s", node, reason, message)
	}
	for _, s := range p.Status.ContainerStatuses {
		// containerd reports this of containers that it finds dead when it starts, as after a reboot.
		if t := s.State.Terminated; t != nil && t.Reason == "Unknown" && p.DeletionTimestamp == nil {
			return "node " + node + " lost its container, as in a reboot"
		}
	}
	return ""
}

// FailedInit returns the exit code of a pod's failed init container and a message that names it, or 0.
func FailedInit(p *corev1.Pod) (code int, message string) {
	for i, s := range p.Status.InitContainerStatuses {
		sidecar := i < len(p.Spec.InitContainers) && p.Spec.InitContainers[i].RestartPolicy != nil
		if t := s.State.Terminated; t != nil && t.ExitCode != 0 && !sidecar {
			return int(t.ExitCode), fmt.Sprintf("its init container %s exited with code %d", s.Name, t.ExitCode)
		}
	}
	return 0, ""
}

// CrashLoop describes the container of a pod that keeps failing and waits for its next restart, or
// returns "". The kubelet shows such a container as waiting or, for a while, as terminated.
func CrashLoop(p *corev1.Pod) string {
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		last := s.State.Terminated
		if w := s.State.Waiting; w != nil && w.Reason == "CrashLoopBackOff" {
			last = s.LastTerminationState.Terminated
		} else if last == nil || last.ExitCode == 0 || s.RestartCount == 0 {
			continue
		}
		text := fmt.Sprintf("container %s is in CrashLoopBackOff after %d restarts", s.Name, s.RestartCount)
		if last != nil {
			text += fmt.Sprintf("; it last exited with code %d", last.ExitCode)
		}
		return text
	}
	return ""
}

// Termination returns the runtime's words for how a pod's container ended, such as OOMKilled.
func Termination(p *corev1.Pod) string {
	for _, s := range p.Status.ContainerStatuses {
		if t := s.State.Terminated; t != nil {
			return strings.TrimSpace(t.Reason + " " + t.Message)
		}
	}
	return ""
}
