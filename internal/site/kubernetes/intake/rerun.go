package intake

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// A Job's interrupted pod runs again if it has podinfo.LabelRerun, and the Job has podReplacementPolicy: Failed. Ungating
// adds the first. Admission adds the second, but only to Jobs that can have a podFailurePolicy. This file adds what is
// missing, also to Jobs that are older than an upgrade or their namespace's label, or were created while no server was ready.

// rerunSyncBudget bounds one call of syncReruns, during which no new pod is queued.
const rerunSyncBudget = time.Second

// syncReruns calls ensureRerun for each ungated pod, until that has succeeded once.
func (in *Intake) syncReruns(ctx context.Context) {
	began := time.Now()
	for _, p := range in.Pods.Live() { // map order is irrelevant: the next resync takes the rest
		record := in.pods.edit(p.UID)
		if in.lostManagedLabel[p.Namespace] {
			record.rerunEnsured = false
			continue
		}
		if !record.rerunEnsured && time.Since(began) < rerunSyncBudget {
			record.rerunEnsured = in.ensureRerun(ctx, p) == nil
		}
	}
}

// ensureRerun makes a pod run again after an interruption, if it belongs to a Job that has not opted out. It returns an
// error only if another attempt may succeed.
func (in *Intake) ensureRerun(ctx context.Context, p *corev1.Pod) error {
	if !slices.Contains(p.Finalizers, batchv1.JobTrackingFinalizer) {
		return nil
	}
	w, err := in.Owners.WorkloadOf(ctx, p, time.Time{})
	if err != nil || !w.Reruns {
		return err
	}
	if !podinfo.RerunsIfInterrupted(p) {
		metadata := kubeapi.MergePatch{"uid": p.UID, "labels": kubeapi.MergePatch{podinfo.LabelRerun: "true"}}
		err = in.API.PatchPod(ctx, p, kubeapi.MergePatch{"metadata": metadata})
	}
	if err == nil && w.CountsDeletions {
		err = in.delayReplacements(ctx, p)
	}
	if kubeapi.IgnoreStatus(err, http.StatusNotFound) != nil && !kubeapi.IsTransient(err) {
		in.Log.Warn("a Job may count this pod if it is interrupted", "pod", podinfo.FullName(p), "err", err)
		return nil
	}
	return err
}

// delayReplacements makes a pod's Job wait until a deleted pod has ended. It does nothing once the cluster has been
// released: without the webhook, the Job would take exit code 0 for a success.
func (in *Intake) delayReplacements(ctx context.Context, p *corev1.Pod) error {
	if _, err := in.API.GetJSON(ctx, kubeapi.PodWebhooks); err != nil {
		return kubeapi.IgnoreStatus(err, http.StatusNotFound)
	}
	if !in.restoredOutside[p.Namespace] { // Its label may come and go between two resyncs.
		in.restoredOutside = nil
	}
	owner := metav1.GetControllerOf(p)
	job := &batchv1.Job{ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: owner.Name, UID: owner.UID}}
	if err := podctl.DelayReplacements(ctx, in.API, job); err != nil {
		return err
	}
	_, err := in.Owners.WorkloadOf(ctx, p, time.Now()) // Refresh the cache, so that the Job's other pods do not repeat this.
	return err
}

// restoreUnmanagedJobs undoes delayReplacements outside the managed namespaces. It lists Jobs only after a start, an error
// or a change of those namespaces.
func (in *Intake) restoreUnmanagedJobs(ctx context.Context, managed map[string]bool) {
	isDue := in.restoredOutside == nil || !maps.Equal(in.restoredOutside, managed)
	if isDue && podctl.RestoreReplacements(ctx, in.API, managed) == nil {
		in.restoredOutside = managed
	}
}
