package kubeapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// MergePatch is a JSON object, as a patch or a part of one.
type MergePatch = map[string]any

// ListJobs lists the Jobs that match a label selector, in one namespace or, with "", in all.
func (c *Client) ListJobs(ctx context.Context, namespace, label string) (out []*batchv1.Job, err error) {
	var l batchv1.JobList
	text, err := c.Get().AbsPath(jobsPath(namespace)).Param("labelSelector", label).SetHeader("Accept", "application/json").DoRaw(ctx)
	if err == nil {
		err = json.Unmarshal(text, &l)
	}
	for i := range l.Items {
		out = append(out, &l.Items[i])
	}
	return out, err
}

func jobsPath(namespace string) string {
	if namespace == "" {
		return "/apis/batch/v1/jobs"
	}
	return "/apis/batch/v1/namespaces/" + namespace + "/jobs"
}

// CreateJob creates a Job, and returns it as it was stored.
func (c *Client) CreateJob(ctx context.Context, j *batchv1.Job) (*batchv1.Job, error) {
	body, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	text, err := c.Post().AbsPath(jobsPath(j.Namespace)).
		SetHeader("Content-Type", "application/json").
		SetHeader("Accept", "application/json").
		Body(body).DoRaw(ctx)
	if err != nil {
		return nil, err
	}
	var created batchv1.Job
	return &created, json.Unmarshal(text, &created)
}

// PatchJob applies a merge patch to a Job. It fails if another Job has taken its name.
func (c *Client) PatchJob(ctx context.Context, j *batchv1.Job, patch MergePatch) error {
	meta, _ := patch["metadata"].(MergePatch) // it may have none yet
	if meta == nil {
		meta = MergePatch{}
	}
	meta["uid"], patch["metadata"] = j.UID, meta
	body, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	return c.Patch(types.MergePatchType).AbsPath(jobsPath(j.Namespace), j.Name).Body(body).Do(ctx).Error()
}

// DeleteJob deletes a Job in the foreground, so that it exists until its pods are gone.
func (c *Client) DeleteJob(ctx context.Context, j *batchv1.Job) error {
	if j.DeletionTimestamp != nil {
		return nil
	}
	body := fmt.Sprintf(`{"propagationPolicy":"Foreground","preconditions":{"uid":%q}}`, j.UID)
	err := c.Delete().AbsPath(jobsPath(j.Namespace), j.Name).SetHeader("Content-Type", "application/json").Body([]byte(body)).Do(ctx).Error()
	return IgnoreStatus(err, http.StatusNotFound)
}

// PodsOfJob lists the pods of a job.
func (c *Client) PodsOfJob(ctx context.Context, namespace, job string) ([]corev1.Pod, error) {
	return c.ListPods(ctx, namespace, batchv1.JobNameLabel+"="+job)
}
