package intake

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRejectedPodsAreReported(t *testing.T) {
	scenario(t, "until they fit", replicaSet(2), func(f *fixture) {
		f.queue.maxMembers = 0
		f.create("a", "b")
		f.resyncAfter(resyncEvery)
		unittest.Equal(f.t, "workloads", len(f.queue.rejected), 1)
		got := f.queue.rejected[0]
		unittest.Equal(f.t, "namespace, pods and reason", []any{got.Namespace, got.Pods, got.Reason}, []any{"team", 2, "too large"})
		f.queue.maxMembers = 1
		f.resyncAfter(resyncEvery)
		unittest.Equal(f.t, "workloads once they fit", len(f.queue.rejected), 0)
	})
	scenario(t, "until they are deleted", job(1), func(f *fixture) {
		pod := f.pod("a").Gated().Annotation(podinfo.AnnotationGPUs, "many")
		f.observe(pod)
		f.resyncAfter(resyncEvery)
		unittest.Equal(f.t, "workloads", len(f.queue.rejected), 1)
		f.remove(pod)
		f.resyncAfter(resyncEvery)
		unittest.Equal(f.t, "workloads after the deletion", len(f.queue.rejected), 0)
	})
}
