package podinfo_test

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestFailureReasons(t *testing.T) {
	exited := func() kubetest.PodBuilder { return kubetest.MakePod("p").BoundTo("n").Exited(3) }
	p := exited().Pod
	unittest.Equal(t, "the program's own failure", podinfo.NodeFault(p)+podinfo.CrashLoop(p), "")
	p.Status.ContainerStatuses[0].State.Terminated.Reason = "Unknown"
	unittest.Contains(t, "after a reboot", podinfo.NodeFault(p), "node n lost its container")
	p.Status.Phase = corev1.PodRunning
	unittest.Equal(t, "a pod that restarts its container", podinfo.NodeFault(p), "")

	p = exited().Waiting("CrashLoopBackOff", "").Pod
	p.Status.ContainerStatuses[0].RestartCount = 2
	p.Status.ContainerStatuses[0].LastTerminationState.Terminated = &corev1.ContainerStateTerminated{ExitCode: 3}
	unittest.Equal(t, "crash loop", podinfo.CrashLoop(p), "container task is in CrashLoopBackOff after 2 restarts; it last exited with code 3")

	p.Status.InitContainerStatuses = exited().Pod.Status.ContainerStatuses
	code, _ := podinfo.FailedInit(p)
	unittest.Equal(t, "init container", code, 3)
	p.Spec.InitContainers = []corev1.Container{{RestartPolicy: new(corev1.ContainerRestartPolicyAlways)}}
	code, _ = podinfo.FailedInit(p)
	unittest.Equal(t, "sidecar", code, 0)
}

func TestRequests(t *testing.T) {
	p := kubetest.MakePod("p").Annotation(podinfo.AnnotationGPUs, "20 GiB").Pod
	c := &p.Spec.Containers[0]
	c.Resources.Requests = podinfo.Quantities(500, 2)
	c.Resources.Requests["rdma/hca"] = resource.MustParse("2")
	c.Ports = []corev1.ContainerPort{{HostPort: 80, Protocol: "TCP"}, {ContainerPort: 81}}
	unittest.Equal(t, "load", podinfo.HostRequestsOf(p), podinfo.HostRequests{CPUMilli: 500, MemoryBytes: 2 << 20})
	unittest.Equal(t, "other requests", podinfo.OtherRequests(p), podinfo.Amounts{"rdma/hca": 2, "host port 80/TCP": 1})

	mixed := podinfo.WithGPUs(p, podinfo.GPUCounts{"nvidia.com/mig-1g.10gb.me": 2})
	unittest.Equal(t, "key", podinfo.RequestKey(mixed), "1,1g.10gb+me:2,20GiB")
	for pod, want := range map[*corev1.Pod]int{p: 1, mixed: 0} {
		_, n := podinfo.GPUsOf(pod).Only()
		unittest.Equal(t, "count of the only resource", n, want)
	}

	p.Spec.Affinity = podinfo.AffinityTo("n")
	unittest.Equal(t, "required node", podinfo.RequiredNodeAffinity(p).NodeSelectorTerms[0].MatchFields[0].Values, []string{"n"})
}

func TestDeletedBeforeSubtractsGracePeriod(t *testing.T) {
	p := kubetest.MakePod("p").Pod
	unittest.Equal(t, "not deleted", podinfo.DeletedBefore(p, time.Unix(100, 0)), false)
	p.DeletionTimestamp, p.DeletionGracePeriodSeconds = new(metav1.Unix(130, 0)), new(int64(30))
	unittest.Equal(t, "at the request", podinfo.DeletedBefore(p, time.Unix(100, 0)), true)
	unittest.Equal(t, "before it", podinfo.DeletedBefore(p, time.Unix(99, 0)), false)
}
