package webhook

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// untrackTimeout bounds how long an API server that does not answer delays the server's exit.
const untrackTimeout = 5 * time.Second

// untrackTerminatingPods does now what the webhook would do when the interrupted pods end. They then need no server to
// end or to run again, so the next server can have their CPU and memory.
func (s *Server) untrackTerminatingPods() {
	ctx, cancel := context.WithTimeout(context.Background(), untrackTimeout)
	defer cancel()
	var pods corev1.PodList
	err := s.o.Client.Get().Resource("pods").Param("labelSelector", podinfo.LabelRerun+"=true").
		Param("fieldSelector", "status.phase!=Succeeded,status.phase!=Failed").Do(ctx).Into(&pods)
	for i := range pods.Items {
		if p := &pods.Items[i]; p.DeletionTimestamp != nil && slices.Contains(p.Finalizers, batchv1.JobTrackingFinalizer) {
			err = errors.Join(err, s.untrack(ctx, p))
		}
	}
	if err != nil {
		s.o.Log.Warn("interrupted pods of Jobs may stay Terminating until a server is back", "err", err)
	}
}

func (s *Server) untrack(ctx context.Context, p *corev1.Pod) error {
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{
		"uid": p.UID, "$deleteFromPrimitiveList/finalizers": []string{batchv1.JobTrackingFinalizer},
	}})
	if err != nil {
		return err
	}
	err = s.o.Client.Patch(types.StrategicMergePatchType).Namespace(p.Namespace).Resource("pods").Name(p.Name).Body(body).Do(ctx).Error()
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
