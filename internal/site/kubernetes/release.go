package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// admissionObjectPaths are the admission objects that change new pods and Jobs, or keep an admin from ungating pods.
// The policies are listed because kubectl delete -k misses them if policy.yaml was applied separately.
var admissionObjectPaths = []string{
	kubeapi.JobWebhooks, kubeapi.ProbeWebhook,
	kubeapi.PodWebhooks, kubeapi.PolicyBinding, kubeapi.PolicyBinding + "-slices", kubeapi.PolicyBinding + "-jobs",
	kubeapi.AdmissionAPI + "/mutatingadmissionpolicies/gpupool", kubeapi.AdmissionAPI + "/mutatingadmissionpolicies/gpupool-slices",
	kubeapi.AdmissionAPI + "/mutatingadmissionpolicies/gpupool-jobs", kubeapi.AdmissionAPI + "/validatingadmissionpolicybindings/gpupool",
	kubeapi.PolicyBinding + "-reruns", kubeapi.AdmissionAPI + "/mutatingadmissionpolicies/gpupool-reruns",
}

const statefulSetPath = "/apis/apps/v1/namespaces/gpupool/statefulsets/gpupool"

// An API server keeps gating new pods for a moment after the webhook is removed, so ungating is repeated until no gated
// pod has appeared for ungateQuietPeriod.
const (
	ungatePollInterval = 500 * time.Millisecond
	ungateQuietPeriod  = 3 * time.Second
)

// ReleaseCluster removes the admission objects, ungates all queued pods, and resumes the jobs that gpupool
// has suspended. It needs a cluster admin's permissions and no server, and is idempotent.
//
// gpupool queues a pod by giving it a scheduling gate at admission, so this hands the cluster back to kube-scheduler.
func ReleaseCluster(ctx context.Context, kubeconfig string) (pods, jobs int, err error) {
	a, _, err := kubeapi.Connect(kubeconfig)
	if err != nil {
		return 0, 0, err
	}
	return releaseCluster(ctx, a)
}

// IsInstalled reports whether the server's StatefulSet exists, and is not being deleted.
func IsInstalled(ctx context.Context, kubeconfig string) (bool, error) {
	a, _, err := kubeapi.Connect(kubeconfig)
	if err != nil {
		return false, err
	}
	return isInstalled(ctx, a)
}

func isInstalled(ctx context.Context, a *kubeapi.Client) (bool, error) {
	text, err := a.GetJSON(ctx, statefulSetPath)
	if err != nil {
		return false, kubeapi.IgnoreStatus(err, http.StatusNotFound)
	}
	var server metav1.PartialObjectMetadata
	if err := json.Unmarshal(text, &server); err != nil {
		return false, err
	}
	return server.DeletionTimestamp == nil, nil
}

func releaseCluster(ctx context.Context, a *kubeapi.Client) (pods, jobs int, err error) {
	remoteJobs, err := a.ListJobs(ctx, "", multicluster.LabelNeighbour)
	if err != nil {
		return 0, 0, fmt.Errorf("cannot check for jobs in other clusters: %w", err)
	}
	if len(remoteJobs) > 0 {
		return 0, 0, fmt.Errorf("%d jobs run in other clusters and would start here too: wait for them, or delete them (kubectl get jobs -A -l %s)",
			len(remoteJobs), multicluster.LabelNeighbour)
	}
	for _, path := range admissionObjectPaths {
		if err := a.Delete().AbsPath(path).Do(ctx).Error(); err != nil && !apierrors.IsNotFound(err) {
			return 0, 0, fmt.Errorf("cannot remove the scheduling gate, so new pods are still gated: %w", err)
		}
	}

	c := newCluster(a, Options{})
	// Errors are retried until initialSyncTimeout passes without progress.
	for lastUngated := time.Now(); err != nil || time.Since(lastUngated) < ungateQuietPeriod; {
		var n int
		n, err = c.binder.RemoveAllGates(ctx)
		if err != nil && (ctx.Err() != nil || time.Since(lastUngated) > initialSyncTimeout) {
			return pods, 0, fmt.Errorf("could not ungate all pods: %w; try again", err)
		}
		pods += n
		if n > 0 {
			lastUngated = time.Now()
		}
		select {
		case <-ctx.Done():
		case <-time.After(ungatePollInterval):
		}
	}

	for _, path := range workload.SuspendableCollections() {
		n, resumeErr := c.evictor.ResumeAll(ctx, path)
		jobs += n
		err = errors.Join(err, resumeErr)
	}
	if err != nil {
		err = fmt.Errorf("could not resume all suspended jobs: %w; try again", err)
	}
	if restoreErr := podctl.RestoreReplacements(ctx, a, nil /* managed */); restoreErr != nil {
		err = errors.Join(err, fmt.Errorf("could not restore the podReplacementPolicy of all Jobs: %w; try again", restoreErr))
	}
	return pods, jobs, err
}
