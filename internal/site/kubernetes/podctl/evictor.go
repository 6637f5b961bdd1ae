package podctl

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// Evictor ends the pods of other controllers in such a way that no failure is counted against them.
type Evictor struct {
	api    *kubeapi.Client
	owners *workload.Owners
	log    *slog.Logger

	mu        sync.Mutex
	suspended map[work.TaskID]workload.Workload // jobs to resume once all their pods have ended
	stopped   map[work.TaskID]types.UID         // owners that cannot be suspended, and whose next task must not start

	shortenings sync.Map // a *shortening for each task; see shortenGrace
}

// NewEvictor returns an evictor that has suspended nothing.
func NewEvictor(a *kubeapi.Client, owners *workload.Owners, log *slog.Logger) *Evictor {
	return &Evictor{api: a, owners: owners, log: log, suspended: map[work.TaskID]workload.Workload{}, stopped: map[work.TaskID]types.UID{}}
}

// Eviction is why and how a task's pod must end.
type Eviction struct {
	Task       work.TaskID
	Grace      int64         // in seconds
	MaxGrace   time.Duration // the longest that a preemptor should wait
	Gang       []*corev1.Pod // all pods of the task
	Reason     work.Reason
	SoleMember bool // the task has no other member
	NoRestart  bool // the workload must not restart automatically, as after a time limit
	NodeLost   bool // the pod is bound to a node that is deleted or unreachable
}

// Preempt ends a pod and records why. A job is suspended as a whole if it can be, because its
// controller backs off after each eviction. An idle notebook is stopped: its user is away, so its next
// pod would only take GPUs again.
func (e *Evictor) Preempt(ctx context.Context, p *corev1.Pod, eviction Eviction) error {
	job, err := e.owners.WorkloadOf(ctx, p, time.Now().Add(-time.Second)) // Accept cached owners that are up to a second old.

	// Preempt first tries to suspend the job or stop the notebook, and evicts the pod only as a fallback. action names
	// what was tried, for the Kubernetes event. firstForTask keeps the later pods of a suspended gang from repeating
	// that event on their job.
	action, firstForTask := "", true

	evictPodOnly := affectsPodOnly(job, p, eviction)
	if job.Gang.MaybeIndependent && p.DeletionTimestamp != nil && !eviction.NoRestart {
		// The pod is already terminating, so a suspension would only hit its Job's healthy pods.
		return nil
	}

	suspends := job.SuspendField != nil && !evictPodOnly
	switch {
	case err != nil: // The pod's owners could not be read, which is handled below.
	case suspends && eviction.NoRestart: // The job stays suspended until its user resumes it.
		action, err = "suspended", e.StopAtLimit(ctx, job.Path, job.SuspendField)
	case suspends && job.State == workload.Active: // If the user has suspended the job, gpupool must not resume it later.
		e.shortenGrace(ctx, job, eviction)
		firstForTask = e.noteSuspended(eviction.Task, job)
		action, err = "suspended", e.Change(ctx, job.Path, job.SuspendField, workload.Change{State: workload.JobPreempted})
		e.noteSuspended(eviction.Task, job) // Resume may have run for this task while the request was in flight.
	case job.IsNotebook() && eviction.Reason.Code == work.Idle:
		eviction.Reason.Msg = "its GPUs were idle and other workloads are queued for them: restart the notebook when you need it"
		action, err = "stopped", e.stopNotebook(ctx, job)
	}
	if err != nil {
		if c := kubeapi.StatusCode(err); c == 0 || c == http.StatusUnauthorized || c >= http.StatusInternalServerError {
			// The API server did not answer, has failed, or does not know this server. The scheduler retries the stop.
			return err
		}
		e.log.Info("evicting a pod, because its job cannot be suspended", "pod", podinfo.FullName(p), "err", err)
	}

	// Evict the pod if nothing above applied, or if the API server refused it.
	if err != nil || action == "" {
		action = "evicted"
		if err := e.evictFromJob(ctx, job, p, eviction); err != nil {
			return err
		}
	}

	if eviction.Reason.Msg != "" {
		e.Record(ctx, kubeapi.ReferenceTo(p), action+" by gpupool: "+eviction.Reason.Msg)
		if firstForTask && job.Path != "" {
			e.Record(ctx, job.Ref, action+" by gpupool: "+eviction.Reason.Msg)
		}
	}
	return nil
}

// affectsPodOnly reports whether the rest of a pod's job can keep running without it.
func affectsPodOnly(job workload.Workload, p *corev1.Pod, eviction Eviction) bool {
	// A gang is inferred if its owner is a plain Job or its size is unknown, so its pods may not need each other.
	// If the scheduler gives no reason for the stop, or a node was lost, only this pod is affected.
	if job.Gang.Inferred() && (eviction.Reason.Code == "" || eviction.Reason.Code == work.HostLost) {
		return true
	}
	// If the pod is a task by itself, the rest of its job can keep running in two cases: the gang is elastic, or the
	// owner is a plain Job (MaybeIndependent) that does not count evictions.
	ignoresEviction := job.IgnoresDisruptions || podinfo.RerunsIfInterrupted(p) && !job.CountsDeletions
	if job.OwnFailurePolicy != nil {
		ignoresEviction = !podinfo.WouldFailJobIfEvicted(job.OwnFailurePolicy, p)
	}
	return eviction.SoleMember && (job.Gang.Elastic || job.Gang.MaybeIndependent && ignoresEviction)
}

// evictFromJob evicts one pod. If its job must not restart and would recreate the pod, it notes that for TakeStopped.
func (e *Evictor) evictFromJob(ctx context.Context, job workload.Workload, p *corev1.Pod, eviction Eviction) error {
	if eviction.NoRestart && job.RecreatesPods() {
		e.mu.Lock()
		e.stopped[eviction.Task] = job.UID
		e.mu.Unlock()
	}
	if eviction.NodeLost { // That is not gpupool's doing, so a Job's own podFailurePolicy decides whether it counts.
		return e.Evict(ctx, p, eviction.Grace)
	}
	return e.EvictUncounted(ctx, p, eviction.Grace)
}

// Record records an event on an object, and only logs a failure.
func (e *Evictor) Record(ctx context.Context, object corev1.ObjectReference, message string) {
	if err := e.api.RecordEvent(ctx, object, corev1.EventTypeNormal, message); err != nil {
		e.log.Debug("cannot record an event", "object", object.Namespace+"/"+object.Name, "err", err)
	}
}

// noteSuspended records the job to resume for a task. It returns true on the first call for that task.
func (e *Evictor) noteSuspended(task work.TaskID, o workload.Workload) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	_, known := e.suspended[task]
	e.suspended[task] = o
	return !known
}

// SuspendedTasks lists the tasks whose jobs gpupool has suspended and has yet to resume.
func (e *Evictor) SuspendedTasks() []work.TaskID {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Collect(maps.Keys(e.suspended))
}

// Resume resumes the job that was suspended for a task, if there is one. After a failure, the task stays in
// SuspendedTasks.
func (e *Evictor) Resume(ctx context.Context, task work.TaskID) {
	e.shortenings.Delete(task)
	e.mu.Lock()
	job, found := e.suspended[task]
	delete(e.suspended, task)
	e.mu.Unlock()
	if !found {
		return
	}
	current, err := e.owners.Read(ctx, job)
	// The job may have been deleted since, or resumed and then suspended by its user or in the queue.
	if err == nil && !current.HasEnded() && current.JobState() == workload.JobPreempted {
		err = e.ResumeJob(ctx, job.Path, current)
	}
	if err != nil {
		e.log.Warn("cannot resume a preempted job yet; will retry", "job", job.Path, "err", err)
		e.noteSuspended(task, job)
	}
}

// TakeStopped reports whether a task of owner was stopped permanently, and removes one such record.
func (e *Evictor) TakeStopped(owner types.UID) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	for task, taskOwner := range e.stopped { // map order is irrelevant: any will do
		if taskOwner == owner {
			delete(e.stopped, task)
			return true
		}
	}
	return false
}

func (e *Evictor) stopNotebook(ctx context.Context, o workload.Workload) error {
	body := fmt.Sprintf(`{"metadata":{"annotations":{%q:%q}}}`, workload.AnnotationStopped, time.Now().UTC().Format(time.RFC3339))
	return e.PatchOwner(ctx, o.Path, []byte(body))
}

// Evict asks the cluster to end a pod. A PodDisruptionBudget may refuse that for now.
func (e *Evictor) Evict(ctx context.Context, p *corev1.Pod, seconds int64) error {
	body, err := json.Marshal(kubeapi.MergePatch{
		"apiVersion": "policy/v1", "kind": "Eviction", "metadata": kubeapi.MergePatch{"name": p.Name, "namespace": p.Namespace},
		"deleteOptions": kubeapi.MergePatch{"gracePeriodSeconds": seconds, "preconditions": kubeapi.MergePatch{"uid": p.UID}},
	})
	if err != nil {
		return err
	}
	err = e.api.PodRequest(http.MethodPost, p, "eviction").
		SetHeader("Content-Type", "application/json").Body(body).Do(ctx).Error()
	return kubeapi.IgnoreStatus(err, http.StatusNotFound, http.StatusConflict)
}

// MarkDisrupted marks a Job's pod that failed through its node's fault as disrupted, so that the Job's
// podFailurePolicy ignores the failure. The Job controller waits up to a second before it counts one.
func (e *Evictor) MarkDisrupted(ctx context.Context, p *corev1.Pod, message string) {
	o, err := e.owners.WorkloadOf(ctx, p, time.Time{}) // Accept cached owners of any age.
	if err == nil && o.IgnoresDisruptions {
		err = e.patchStatus(ctx, p, kubeapi.MergePatch{"conditions": disruption("NodeFailure", message)})
	}
	if err != nil {
		e.log.Warn("a node's failure may count against a Job's backoffLimit", "pod", podinfo.FullName(p), "err", err)
	}
}

// MarkFailed ends a terminating pod whose kubelet cannot confirm that, as the pod garbage collector
// does once a node is deleted. The pod object stays until the kubelet or that collector removes it.
func (e *Evictor) MarkFailed(ctx context.Context, p *corev1.Pod) error {
	message := "its node " + p.Spec.NodeName + " is unreachable"
	return e.patchStatus(ctx, p, kubeapi.MergePatch{
		"phase":      corev1.PodFailed,
		"reason":     podinfo.ReasonNodeLost,
		"message":    message,
		"conditions": disruption(podinfo.ReasonNodeLost, message),
	})
}

func disruption(reason, message string) []kubeapi.MergePatch {
	return []kubeapi.MergePatch{{
		"type":               corev1.DisruptionTarget,
		"status":             corev1.ConditionTrue,
		"reason":             reason,
		"message":            message,
		"lastTransitionTime": metav1.Now(),
	}}
}

func (e *Evictor) patchStatus(ctx context.Context, p *corev1.Pod, status kubeapi.MergePatch) error {
	return kubeapi.IgnoreStatus(e.api.PatchPodStatus(ctx, p, status), http.StatusNotFound)
}
