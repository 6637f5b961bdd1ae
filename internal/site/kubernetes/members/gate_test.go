package members

import (
	"errors"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestGateReportsArrivalsAndDepartures(t *testing.T) {
	f := newFixture(0)
	gated := kubetest.MakePod("p").OfJob().Gated()
	f.see(gated, gated)
	only := []*corev1.Pod{gated.Pod}
	unittest.Equal(t, "arrived", f.TakeChanges().Arrived, only)
	unittest.Equal(t, "present", f.ControllerPodsIn("team"), only)

	f.SetResourceClaimGPUs(gated.Pod, podinfo.ClaimedGPUs{GPUs: podinfo.GPUCounts{podinfo.ResourceGPU: 2}})
	p, _ := f.see(gated).GatedPod("p")
	unittest.Equal(t, "GPUs with its claims", podinfo.GPUsOf(p)[podinfo.ResourceGPU], 3)

	f.Observe(gated.Pod, true)
	unittest.Equal(t, "departed", f.TakeChanges().ToReconcile, only)
	unittest.Equal(t, "entries left", f.CountGated()+len(f.controllerPods)+len(f.gatedOrMemberPods)+len(f.resourceClaimGPUs), 0)
}

func TestRunningPodIsQueuedOnceItsNamespaceIsManaged(t *testing.T) {
	f := newFixture(0).see(kubetest.MakePod("p").RunningOn("n"))
	unittest.Equal(t, "unmanaged", f.IsGated("p"), false)
	f.SetManaged(map[string]bool{"team": true})
	unittest.Equal(t, "managed", f.IsGated("p"), true)
}

func TestPodOfAnotherInstallationIsIgnored(t *testing.T) {
	f := newFixture(1).see(ownPod().Annotation(podinfo.AnnotationMemberID, "other/1.1.0").Exited(1))
	unittest.Equal(t, "exit", f.exit(0), nil)
}

func TestAwaitGated(t *testing.T) {
	f := newFixture(3)
	p := kubetest.MakePod("p").Gated()
	f.see(p).FillVacancies(t.Context(), f.task, []*corev1.Pod{p.Pod})
	f.FailWithoutPod(memberID(2), errors.New("refused"))
	for i, want := range []string{"", "has not created a replacement", "was stopped"} {
		_, err := f.AwaitGated(cancelled(t), memberID(i))
		unittest.Contains(t, fmt.Sprint("member ", i), err, want)
	}
	f.Abandon(f.task)
	_, err := f.AwaitPodCreated(cancelled(t), memberID(1))
	unittest.Contains(t, "abandoned", err, "no longer creates")
	_, err = f.AwaitPodCreated(cancelled(t), memberID(2))
	unittest.Contains(t, "ended", err, "")
}
