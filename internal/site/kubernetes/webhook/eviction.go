package webhook

import (
	"context"
	"fmt"
	"net/http"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// holdWorker puts a model worker under its PodDisruptionBudget, which the API server checks next; see podctl.Holds. The
// eviction itself is admitted, so that the budget's exceptions and its status code apply.
func (s *Server) holdWorker(ctx context.Context, eviction *reviewRequest) *reviewResponse {
	var p corev1.Pod
	err := s.o.Client.Get().Namespace(namespace).Resource("pods").Name(eviction.Name).Do(ctx).Into(&p)
	if err == nil && podinfo.IsWorker(&p) && !eviction.DryRun {
		hold := fmt.Appendf(nil, `{"metadata": {"labels": {%q: "true"}, "annotations": {%q: %q}}}`,
			podinfo.LabelHeld, podinfo.AnnotationHeldAt, time.Now().UTC().Format(time.RFC3339))
		err = s.o.Client.Patch(types.MergePatchType).Namespace(namespace).Resource("pods").Name(p.Name).Body(hold).Do(ctx).Error()
	}
	if err != nil && !apierrors.IsNotFound(err) { // Whoever evicts tries again after this code.
		s.o.Log.Warn("cannot check whether an evicted pod is a model worker", "pod", eviction.Name, "err", err)
		return &reviewResponse{UID: eviction.UID, Status: &metav1.Status{
			Code: http.StatusTooManyRequests, Reason: metav1.StatusReasonTooManyRequests, Message: "gpupool cannot protect its model workers now",
		}}
	}
	return &reviewResponse{UID: eviction.UID, Allowed: true}
}
