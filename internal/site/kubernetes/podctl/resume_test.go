package podctl

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestKubeflowJobResumesOnceItsPodsAreGone(t *testing.T) {
	api := kubetest.NewStub(t)
	resume := func() error {
		return NewEvictor(api.Client, nil, nil).ResumeJob(t.Context(), "/apis/kubeflow.org/v1/namespaces/a/pytorchjobs/j", &workload.Object{})
	}
	api.Reply("GET pods", corev1.PodList{Items: []corev1.Pod{*kubetest.MakePod("master").Exited(0).Terminating().Pod}})
	unittest.Contains(t, "beside a preempted pod", resume(), "would count as a success")
	api.Reply("GET pods", "{}")
	unittest.Contains(t, "afterwards", resume(), "")
	unittest.Equal(t, "writes", api.TakeWrites(), "PATCH pytorchjobs/j")
}
