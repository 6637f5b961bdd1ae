package intake

import (
	"context"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// excessGraceSeconds is Kubernetes' default grace period. The pod's own is ignored, because its tenant could set it
// arbitrarily high.
const excessGraceSeconds = corev1.DefaultTerminationGracePeriodSeconds

// evictExcess evicts pods whose claims hold more GPUs than their tasks were admitted for.
func (in *Intake) evictExcess(ctx context.Context) {
	pods := in.Pods.OverAllocated(in.Nodes.AllocatedMilli())
	for _, p := range pods {
		if err := in.Evictor.Evict(ctx, p, excessGraceSeconds); err != nil {
			in.Log.Warn("cannot evict a pod that holds more GPUs than it was admitted for", "pod", podinfo.FullName(p), "err", err)
			continue
		}
		in.Evictor.Record(ctx, kubeapi.ReferenceTo(p), "evicted by gpupool: its ResourceClaims hold more GPUs than it was admitted for; "+
			"create the pod after its claims, and leave them unchanged")
	}
}
