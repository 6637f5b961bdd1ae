package kubeapi

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// probeManager is the field manager by which gate.yaml recognises a probe.
const probeManager = "gpupool-probe"

// ProbedPrefix precedes the pod in the denial of a probe.
const ProbedPrefix = "probed: "

// ProbePod returns what admission would make of a pod, by a dry run. A full ResourceQuota would refuse that. So gpupool's
// validating webhook, which runs after all mutations and before the quota, denies it first, and quotes the pod.
func (c *Client) ProbePod(ctx context.Context, p *corev1.Pod) (*corev1.Pod, error) {
	p = p.DeepCopy()
	p.Name = p.GenerateName + "probe" // An error then reads the same each time.
	var admitted corev1.Pod
	err := c.Post().Namespace(p.Namespace).Resource("pods").Param("dryRun", metav1.DryRunAll).Param("fieldManager", probeManager).
		Body(p).Do(ctx).Into(&admitted)
	if err == nil {
		return &admitted, nil
	}
	_, quoted, _ := strings.Cut(err.Error(), `"probe.gpupool.dev" denied the request: `+ProbedPrefix)
	if json.Unmarshal([]byte(quoted), &admitted) == nil {
		return &admitted, nil
	}
	return nil, err
}

// IsDeniedByPolicy reports whether a webhook or an admission policy has denied a probe. It may allow the Job's controller that pod.
func IsDeniedByPolicy(err error) bool {
	return err != nil && (strings.Contains(err.Error(), "denied the request") || strings.Contains(err.Error(), "denied request"))
}

// RefusesAnyCreator reports whether a probe has failed because of its pod. Other refusals, as by RBAC or a policy engine, may
// hold only for gpupool. The texts are those of the admission plugins in Kubernetes' plugin/pkg/admission.
func RefusesAnyCreator(err error) bool {
	says := func(texts ...string) bool {
		return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(err.Error(), text) })
	}
	if says("admission webhook", "ValidatingAdmissionPolicy") {
		return false
	}
	return apierrors.IsInvalid(err) ||
		apierrors.IsForbidden(err) && says("violates PodSecurity", "error looking up service account", "no PriorityClass", "RuntimeClass", " usage per ")
}
