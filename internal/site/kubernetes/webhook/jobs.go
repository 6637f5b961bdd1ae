package webhook

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/tools/cache"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// This file derives a job's suspend field and marks from its state, whoever writes them
// (docs/adr/026-suspending-queued-jobs.md). Package workload decides that state.

// reviewJob admits the creation or an update of a job.
func (s *Server) reviewJob(_ context.Context, request *reviewRequest) (*reviewResponse, error) {
	return admitJob(request, s.hasResourceQuota(request.Namespace))
}

// hasResourceQuota is false until the watch has begun. The intake then holds the Job.
func (s *Server) hasResourceQuota(namespace string) bool {
	quotas, _ := s.quotas.GetIndexer().ByIndex(cache.NamespaceIndex, namespace) // The index exists.
	return slices.ContainsFunc(quotas, func(q any) bool {
		return slices.ContainsFunc(slices.Collect(maps.Keys(q.(*corev1.ResourceQuota).Spec.Hard)), podinfo.QuotaCountsPods)
	})
}

func admitJob(request *reviewRequest, hasResourceQuota bool) (*reviewResponse, error) {
	write := workload.Write{
		Manager: request.Options.FieldManager, ChangesNothing: bytes.Equal(request.Object, request.OldObject), HasResourceQuota: hasResourceQuota,
	}
	var job, old object
	err := decodeJob(request.Object, &write.New, &job)
	if err == nil && len(request.OldObject) > 0 && string(request.OldObject) != "null" {
		err = decodeJob(request.OldObject, &write.Old, &old)
	}
	if err != nil {
		return nil, err
	}
	changes := patch{}
	if old == nil && write.New.LacksFailurePolicy() { // Doing it here saves a new Job the call of jobs.gpupool.dev.
		changes = mutateJob()
	}
	if !write.New.IsTopJob() {
		return allow(request, changes)
	}
	verdict := write.Decide()
	changes.setMarks(job, old, verdict)
	isOverridden := changes.setSuspend(job, write.New.SuspendField(), verdict.State != workload.JobAdmitted)
	switch {
	case old != nil && write.Manager == workload.FieldManager && verdict.State != workload.JobSuspended:
		changes.disownSuspend(old, write.New.SuspendField()) // gpupool comes to own nothing, so it conflicts with no apply.
	case isOverridden || verdict.State != workload.JobAdmitted && verdict.State != workload.JobSuspended:
		changes.disownSuspend(job, write.New.SuspendField())
	}
	response, err := allow(request, changes)
	if verdict.Warning != "" {
		response.Warnings = []string{write.New.Kind + " " + write.New.Metadata.Name + ": " + verdict.Warning}
	}
	return response, err
}

func decodeJob(text []byte, job **workload.Object, fields *object) (err error) {
	if *job, err = workload.Decode(text); err != nil {
		return err
	}
	return json.Unmarshal(text, fields)
}

func (p *patch) setMarks(job, old object, v workload.Verdict) {
	labels, annotations := v.State.Marks()
	if old == nil { // It may be a copy of another job.
		annotations[workload.AnnotationQueuedPods], annotations[workload.AnnotationTimeRun] = nil, nil
	} else if _, isSet := annotations[workload.AnnotationQueuedPods]; !isSet && stringsOf(job, "annotations")[workload.AnnotationSuspended] == "" {
		if pods := stringsOf(old, "annotations")[workload.AnnotationQueuedPods]; pods != "" { // The whole object has been replaced.
			annotations[workload.AnnotationQueuedPods] = pods
		}
	}
	if v.LiftsPause {
		annotations[workload.AnnotationPaused] = nil
	} else if v.AddsPause {
		annotations[workload.AnnotationPaused] = workload.PausedByUnmarking
	}
	p.merge(job, "labels", labels)
	p.merge(job, "annotations", annotations)
}

func stringsOf(job object, field string) map[string]string {
	all, _, _ := unstructured.NestedStringMap(job, "metadata", field) // The API server has checked the type.
	return all
}

// merge changes a job's labels or annotations as a merge patch would.
func (p *patch) merge(job object, field string, changes object) {
	have, want := stringsOf(job, field), map[string]string{}
	maps.Copy(want, have)
	for key, value := range changes { // map order is irrelevant: the result is a map
		if text, isSet := value.(string); isSet {
			want[key] = text
		} else {
			delete(want, key)
		}
	}
	if !maps.Equal(have, want) {
		p.add("/metadata/"+field, want)
	}
}

// setSuspend reports whether it has changed the field.
func (p *patch) setSuspend(job object, field []string, suspend bool) bool {
	if written, _, _ := unstructured.NestedBool(job, field...); written == suspend {
		return false
	}
	for i := 1; i < len(field); i++ {
		if _, has, _ := unstructured.NestedFieldNoCopy(job, field[:i]...); !has {
			p.add("/"+strings.Join(field[:i], "/"), object{})
		}
	}
	p.add("/"+strings.Join(field, "/"), suspend)
	return true
}

// disownSuspend gives a job the managedFields of from, less every claim to the suspend field. A server-side apply is checked for
// conflicts before admission, so an owner would make it fail.
func (p *patch) disownSuspend(from object, field []string) {
	entries, _, _ := unstructured.NestedSlice(from, "metadata", "managedFields") // It returns a copy.
	entries = slices.DeleteFunc(entries, func(entry any) bool {
		fields, _ := entry.(object)
		owned, _ := fields["fieldsV1"].(object)
		return disown(owned, field)
	})
	if len(entries) > 0 {
		p.add("/metadata/managedFields", entries)
	}
}

// disown removes a field from a set of fields, and reports whether that has emptied the set.
func disown(set object, field []string) bool {
	key := "f:" + field[0]
	child, has := set[key].(object)
	if has && (len(field) == 1 || disown(child, field[1:])) {
		delete(set, key)
		return len(set) == 0
	}
	return false
}
