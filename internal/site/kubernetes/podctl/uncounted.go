package podctl

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// EvictUncounted is Evict for a pod that has done nothing wrong. Most Jobs' pods have podinfo.LabelRerun from their start.
// A Job with its own podFailurePolicy decides about drains itself, so its pod gets that label only for this eviction.
func (e *Evictor) EvictUncounted(ctx context.Context, p *corev1.Pod, seconds int64) error {
	job, _ := e.owners.WorkloadOf(ctx, p, time.Time{}) // A pod is evicted even if its owner cannot be read.
	policy := job.OwnFailurePolicy
	if policy == nil || p.DeletionTimestamp != nil {
		return e.Evict(ctx, p, seconds)
	}
	var copied any
	if slices.ContainsFunc(policy.Rules, func(r batchv1.PodFailurePolicyRule) bool { return r.Action == batchv1.PodFailurePolicyActionFailJob }) {
		text, _ := json.Marshal(policy) // It came from JSON.
		copied = string(text)
	}
	if err := e.markForRerun(ctx, p, "true", copied); err != nil {
		return err
	}
	if err := e.Evict(ctx, p, seconds); err != nil {
		if kubeapi.StatusCode(err) != 0 { // Without an answer, the pod may have been evicted.
			e.markForRerun(ctx, p, nil, nil) //nolint:errcheck // A drain would then use no retry either.
		}
		return err
	}
	if copied == nil || p.Spec.NodeName == "" { // No rule needs to see how it ends.
		e.untrackUnlessEnded(ctx, p)
	}
	return nil
}

func (e *Evictor) markForRerun(ctx context.Context, p *corev1.Pod, label, policy any) error {
	err := e.api.PatchPod(ctx, p, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{
		"uid":         p.UID,
		"labels":      kubeapi.MergePatch{podinfo.LabelRerun: label},
		"annotations": kubeapi.MergePatch{podinfo.AnnotationFailurePolicy: policy},
	}})
	return kubeapi.IgnoreStatus(err, http.StatusNotFound, http.StatusConflict, http.StatusUnprocessableEntity) // It is gone, or replaced.
}

// untrackUnlessEnded does now what the webhook would do when the pod ends, in case no server runs then. A pod that has
// ended before its eviction must still count.
func (e *Evictor) untrackUnlessEnded(ctx context.Context, p *corev1.Pod) {
	i := slices.Index(p.Finalizers, batchv1.JobTrackingFinalizer)
	if i < 0 {
		return
	}
	body := fmt.Sprintf(`[{"op":"test","path":"/status/phase","value":%q},{"op":"test","path":"/metadata/finalizers/%d","value":%q},`+
		`{"op":"remove","path":"/metadata/finalizers/%[2]d"}]`, p.Status.Phase, i, batchv1.JobTrackingFinalizer)
	if err := e.api.Patch(types.JSONPatchType).Namespace(p.Namespace).Resource("pods").Name(p.Name).Body([]byte(body)).Do(ctx).Error(); err != nil {
		e.log.Debug("leaving an evicted pod's finalizer to the webhook", "pod", podinfo.FullName(p), "err", err)
	}
}
