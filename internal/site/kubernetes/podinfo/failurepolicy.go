package podinfo

import (
	"encoding/json"
	"slices"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
)

// AnnotationFailurePolicy is on a pod that gpupool evicts. It is a copy of its Job's podFailurePolicy, if that has a FailJob
// rule. Admission cannot read the Job. policy.yaml leaves such a pod to the webhook.
const AnnotationFailurePolicy = "gpupool.dev/failure-policy"

// FailsItsJob reports whether a pod has failed in a way for which the policy in its annotation fails the Job.
func FailsItsJob(p *corev1.Pod) bool {
	var policy batchv1.PodFailurePolicy
	hasPolicy := json.Unmarshal([]byte(p.Annotations[AnnotationFailurePolicy]), &policy) == nil
	return hasPolicy && p.Status.Phase == corev1.PodFailed && failsJob(&policy, &p.Status)
}

// WouldFailJobIfEvicted reports whether a policy fails the Job of a pod that is evicted, and dies of SIGTERM.
func WouldFailJobIfEvicted(policy *batchv1.PodFailurePolicy, p *corev1.Pod) bool {
	status := corev1.PodStatus{Conditions: []corev1.PodCondition{{Type: corev1.DisruptionTarget, Status: corev1.ConditionTrue}}}
	for i := range p.Spec.Containers {
		state := corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: 143}}
		status.ContainerStatuses = append(status.ContainerStatuses, corev1.ContainerStatus{Name: p.Spec.Containers[i].Name, State: state})
	}
	return policy != nil && failsJob(policy, &status)
}

// failsJob lets the first matching rule decide, as matchPodFailurePolicy in Kubernetes' pkg/controller/job does.
func failsJob(policy *batchv1.PodFailurePolicy, status *corev1.PodStatus) bool {
	for _, rule := range policy.Rules {
		hasCondition := slices.ContainsFunc(status.Conditions, func(c corev1.PodCondition) bool {
			return slices.Contains(rule.OnPodConditions, batchv1.PodFailurePolicyOnPodConditionsPattern{Type: c.Type, Status: c.Status})
		})
		if hasCondition || rule.OnExitCodes != nil && hasExitCode(status, rule.OnExitCodes) {
			return rule.Action == batchv1.PodFailurePolicyActionFailJob
		}
	}
	return false
}

func hasExitCode(status *corev1.PodStatus, codes *batchv1.PodFailurePolicyOnExitCodesRequirement) bool {
	return slices.ContainsFunc(slices.Concat(status.ContainerStatuses, status.InitContainerStatuses), func(s corev1.ContainerStatus) bool {
		end := s.State.Terminated
		if end == nil || end.ExitCode == 0 || codes.ContainerName != nil && *codes.ContainerName != s.Name {
			return false
		}
		return slices.Contains(codes.Values, end.ExitCode) == (codes.Operator == batchv1.PodFailurePolicyOnExitCodesOpIn)
	})
}
