package podctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	stdpath "path"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// This file suspends and resumes whole jobs. Their controllers end the pods, with their own grace period, and count no failure.

// PatchOwner applies a merge patch to the object at an API path. Admission leaves the fields of a job to their owners.
func (e *Evictor) PatchOwner(ctx context.Context, path string, body []byte) error {
	return e.api.Patch(types.MergePatchType).AbsPath(path).Param("fieldManager", workload.FieldManager).Body(body).Do(ctx).Error()
}

// Change puts a job into a state. To resume one, use ResumeJob.
func (e *Evictor) Change(ctx context.Context, path string, field []string, c workload.Change) error {
	return e.PatchOwner(ctx, path, c.Patch(field))
}

// StopAtLimit suspends a job until its user resumes it.
func (e *Evictor) StopAtLimit(ctx context.Context, path string, field []string) error {
	if err := e.Change(ctx, path, field, workload.StopAtLimit()); err != nil {
		return err
	}
	return e.clearStartTime(ctx, path)
}

// ResumeJob resumes a suspended job that has just been read. Admission queues a preempted one again, if waiting would harm it.
func (e *Evictor) ResumeJob(ctx context.Context, path string, job *workload.Object) error {
	if err := e.checkNoFalseSuccess(ctx, path); err != nil {
		return err
	}
	if !job.StartTime().IsZero() {
		if err := e.clearStartTime(ctx, path); err != nil {
			return err
		}
	}
	return e.Change(ctx, path, workload.SuspendFieldOf(job.TypeMeta), workload.Change{State: workload.JobAdmitted})
}

// checkNoFalseSuccess returns an error while a Kubeflow job has a deleted pod that exited with 0. Once resumed, the training
// operator would count that pod as a success (UpdateJobReplicaStatuses in its pkg/core/status.go).
func (e *Evictor) checkNoFalseSuccess(ctx context.Context, path string) error {
	if !strings.HasPrefix(path, "/apis/kubeflow.org/") {
		return nil
	}
	_, rest, _ := strings.Cut(path, "/namespaces/")
	namespace, _, _ := strings.Cut(rest, "/")
	pods, err := e.api.ListPods(ctx, namespace, "training.kubeflow.org/job-name="+stdpath.Base(path))
	for i := range pods {
		if p := &pods[i]; p.DeletionTimestamp != nil && p.Status.Phase == corev1.PodSucceeded {
			return fmt.Errorf("its pod %s is not gone yet, and would count as a success", p.Name)
		}
	}
	return err
}

// clearStartTime prepares a suspended Job for its resumption, as Kueue does. Early releases of Kubernetes 1.32 to 1.34
// otherwise reject every later update of its status, so it never completes (kubernetes/kubernetes#134521). The patch
// is refused if the Job is running again.
func (e *Evictor) clearStartTime(ctx context.Context, path string) error {
	if !strings.HasPrefix(path, "/apis/batch/") {
		return nil
	}
	err := e.PatchOwner(ctx, path+"/status", []byte(`{"status":{"startTime":null}}`))
	return kubeapi.IgnoreStatus(err, http.StatusUnprocessableEntity, http.StatusForbidden)
}

// ResumeAll resumes the queued and preempted jobs of a collection.
func (e *Evictor) ResumeAll(ctx context.Context, collection string) (resumed int, err error) {
	text, err := e.api.GetJSON(ctx, collection)
	if apierrors.IsNotFound(err) { // the cluster has no such kind
		return 0, nil
	}
	var list struct {
		APIVersion, Kind string
		Items            []map[string]any
	}
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	if err != nil {
		return 0, err
	}
	for _, item := range list.Items {
		u := &unstructured.Unstructured{Object: item} // The items of a built-in kind do not name it.
		u.SetGroupVersionKind(schema.FromAPIVersionAndKind(list.APIVersion, strings.TrimSuffix(list.Kind, "List")))
		job := workload.FromUnstructured(u)
		if state := job.JobState(); state != workload.JobQueued && state != workload.JobPreempted || job.IsPaused() {
			continue
		}
		switch resumeErr := e.ResumeJob(ctx, job.PathIn(collection), job); {
		case resumeErr == nil:
			resumed++
		case !apierrors.IsNotFound(resumeErr): // Keep the error, and continue with the other jobs.
			err = errors.Join(err, resumeErr)
		}
	}
	return resumed, err
}
