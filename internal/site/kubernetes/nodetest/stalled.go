package nodetest

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// stallLimit is how long a kubelet gets to remove a deleted pod whose containers have all ended.
const stallLimit = 30 * time.Second

// removeStalledPods force-deletes pods that only wait for their kubelet's cleanup. On a busy machine with Kubernetes
// 1.32, such a pod can stay for minutes and block a drain. Pods with a finalizer or a container that may still run are
// left alone, since deleting them could hide a bug in gpupool.
func (c *Cluster) removeStalledPods(ctx context.Context) {
	var pods corev1.PodList
	text, err := c.Call(ctx, http.MethodGet, "/api/v1/pods?fieldSelector=status.phase!%3DRunning,status.phase!%3DPending", nil)
	if err != nil || json.Unmarshal(text, &pods) != nil {
		return
	}
	for i := range pods.Items {
		if pod := &pods.Items[i]; stalled(pod) {
			options := object{"gracePeriodSeconds": 0, "preconditions": object{"uid": pod.UID}}
			_, err := c.Call(ctx, http.MethodDelete, "/api/v1/namespaces/"+pod.Namespace+"/pods/"+pod.Name, options)
			c.t.Logf("force-deleting pod %s/%s, which its kubelet has not removed (error: %v)", pod.Namespace, pod.Name, err)
		}
	}
}

func stalled(pod *corev1.Pod) bool {
	mayRun := slices.ContainsFunc(pod.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool { return s.State.Terminated == nil })
	return pod.DeletionTimestamp != nil && time.Since(pod.DeletionTimestamp.Time) > stallLimit && len(pod.Finalizers) == 0 && !mayRun
}
