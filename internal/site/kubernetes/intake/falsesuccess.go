package intake

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
)

// A pod that kube-scheduler preempts may end while no server is ready, because the server may need its place (gate.yaml).
// Its Job then takes exit code 0 for a success. That cannot be undone, so the next server tells the Job's user.

// labelJobSet names the JobSet of a Job. A TrainJob's JobSet has the TrainJob's name.
const labelJobSet = "jobset.sigs.k8s.io/jobset-name"

// ownerKey returns NAMESPACE/NAME for the API path of a workload.
func ownerKey(apiPath string) string {
	_, rest, _ := strings.Cut(apiPath, "/namespaces/")
	namespace, _, _ := strings.Cut(rest, "/")
	return namespace + "/" + path.Base(apiPath)
}

// warnOfFalseSuccesses checks once each Job that lost a running pod while no server ran. After an error, the next resync
// tries again.
func (in *Intake) warnOfFalseSuccesses(ctx context.Context) {
	unchecked := map[string]*jobRecord{}
	for _, r := range in.jobs { // map order is irrelevant: the result is a map
		if r.uncheckedPath != "" {
			unchecked[ownerKey(r.uncheckedPath)] = r
		}
	}
	if len(unchecked) == 0 {
		return
	}
	jobs, err := in.API.ListJobs(ctx, "", "")
	if err != nil {
		return
	}
	again := map[string]bool{}
	for _, job := range jobs {
		key := job.Namespace + "/" + cmp.Or(job.Labels[labelJobSet], job.Name)
		if unchecked[key] != nil && in.warnOfFalseSuccess(ctx, job) != nil {
			again[key] = true
		}
	}
	for key, r := range unchecked { // map order is irrelevant: the iterations are independent
		if !again[key] {
			r.uncheckedPath = ""
		}
	}
}

// warnOfFalseSuccess records an event on a Job that counts a deleted pod as a success. The pod is usually gone, and with
// it the cause of its deletion, so the event cannot be sure.
func (in *Intake) warnOfFalseSuccess(ctx context.Context, job *batchv1.Job) error {
	pods, err := in.API.PodsOfJob(ctx, job.Namespace, job.Name)
	if err != nil || !countsDeletedPod(job, pods) {
		return err
	}
	in.Log.Warn("a Job counts a pod as succeeded that may have been preempted while no server ran", "job", job.Namespace+"/"+job.Name)
	ref := corev1.ObjectReference{APIVersion: "batch/v1", Kind: "Job", Namespace: job.Namespace, Name: job.Name, UID: job.UID}
	return in.API.RecordEvent(ctx, ref, corev1.EventTypeWarning,
		"its work may be unfinished: a pod was deleted while gpupool was down, and the Job counts a deleted pod as succeeded. "+
			"If kube-scheduler preempted that pod, it does not run again: check the results, and resubmit what is missing")
}

// countsDeletedPod reports whether a Job has, or is about to have, more successes than succeeded pods that are not deleted.
func countsDeletedPod(job *batchv1.Job, pods []corev1.Pod) bool {
	successes := int(job.Status.Succeeded)
	if uncounted := job.Status.UncountedTerminatedPods; uncounted != nil {
		successes += len(uncounted.Succeeded)
	}
	for i := range pods {
		switch p := &pods[i]; {
		case p.Status.Phase != corev1.PodSucceeded:
		case p.DeletionTimestamp == nil:
			successes--
		case slices.Contains(p.Finalizers, batchv1.JobTrackingFinalizer):
			return true
		}
	}
	return successes > 0
}
