package intake

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// Kubernetes starts a Job's deadline anew at each resumption, so a Job that waits between its completions would never reach it.
// The intake therefore adds up the time in which one of a job's pods runs. Kueue's run limit is measured in the same way.

// timeRun is the value of workload.AnnotationTimeRun, in seconds.
type timeRun struct {
	Attempt float64 `json:"attempt"` // since it was last interrupted, and may have lost its work; its deadline counts this
	Total   float64 `json:"total"`   // Kueue's limit counts this
}

// runClock is kept for the jobs that have a deadline or a run limit.
type runClock struct {
	timeRun
	stored   timeRun   // on the job; it is written while the job is suspended
	readAt   time.Time // zero until stored has been read
	deadline int64     // the Job's own, once the intake has replaced that
}

// noteInterruption gives a job its whole deadline again.
func (in *Intake) noteInterruption(group string) {
	uid, _, _ := strings.Cut(group, " ")
	if r := in.jobs[types.UID(uid)]; r != nil {
		r.clock.Attempt = 0
	}
}

// syncClocks is called in each round, since a stream of new pods keeps the ticks from being handled.
func (in *Intake) syncClocks(ctx context.Context) {
	began := time.Now()
	if began.Sub(in.clocksReadAt) < explainTick/2 {
		return
	}
	in.clocksReadAt = began
	startedAt, groups := sync.OnceValue(in.earliestStarts), sync.OnceValue(in.groupsByJob)
	for uid, r := range in.jobs { // map order is irrelevant: the next tick takes the rest
		job := r.watched
		if job == nil || !job.IsTopJob() {
			continue
		}
		limit, _ := workload.RunLimit(job.Metadata.Labels) // warnOfKueueKeys reports the error.
		if limit == 0 && job.DeadlineSeconds() == 0 {
			continue
		}
		since, runs := startedAt()[uid]
		if !runs && limit > 0 && job.RunsWithoutGPUs() && len(groups()[uid]) == 0 {
			since, runs = job.StartTime(), true
		}
		r.clock.advance(job.Object, runs, since, began)
		if time.Since(began) < writeBudget && began.After(r.retryAt) && in.Pods.IsManaged(job.Metadata.Namespace) {
			if err := in.applyClock(ctx, r, runs, limit); err != nil {
				r.retryAt = time.Now().Add(resyncEvery)
				in.Log.Warn("cannot apply a job's time limit yet", "job", job.path, "err", err)
			}
		}
	}
}

// earliestStarts returns, for each job that has running pods, when the first of those started.
func (in *Intake) earliestStarts() map[types.UID]time.Time {
	starts := map[types.UID]time.Time{}
	for _, p := range in.Pods.Started() { // map order is irrelevant: a minimum
		uid, _, _ := strings.Cut(p.Annotations[podinfo.AnnotationAdopted], " ")
		if first, has := starts[types.UID(uid)]; !has || p.Status.StartTime.Time.Before(first) {
			starts[types.UID(uid)] = p.Status.StartTime.Time
		}
	}
	return starts
}

func (c *runClock) advance(job *workload.Object, runs bool, since, now time.Time) {
	if c.readAt.IsZero() { // What has ended since the last suspension is lost, which errs on the job's side.
		json.Unmarshal([]byte(job.Metadata.Annotations[workload.AnnotationTimeRun]), &c.stored) //nolint:errcheck // Then it has not run.
		c.timeRun, c.readAt = c.stored, now
		if runs && since.Before(now) {
			c.readAt = since
		}
	}
	switch job.JobState() {
	case workload.JobAdmitted:
		if runs { // After a long round, its pod may be younger than the last reading.
			seconds := max(min(now.Sub(c.readAt), now.Sub(since)), 0).Seconds()
			c.Attempt, c.Total = c.Attempt+seconds, c.Total+seconds
		}
	case workload.JobPreempted:
		c.Attempt = 0
	case workload.JobPaused, workload.JobSuspended: // As in Kubernetes and Kueue, its user's resumption starts both anew.
		c.timeRun = timeRun{}
	case workload.JobQueued:
	}
	c.readAt = now
}

func (in *Intake) applyClock(ctx context.Context, r *jobRecord, runs bool, limit time.Duration) error {
	job, c := r.watched, &r.clock
	deadline := job.DeadlineSeconds()
	switch isAdmitted := job.JobState() == workload.JobAdmitted; {
	case isAdmitted && runs && limit > 0 && c.Total >= limit.Seconds():
		if err := in.Evictor.StopAtLimit(ctx, job.path, job.SuspendField()); err != nil {
			return err
		}
		c.timeRun = timeRun{}
		in.offer(podEvent{owner: job.Reference(), warning: true, text: fmt.Sprintf("is paused, because it has run for the %s of its label %s: "+
			"to run it for as long again, remove its annotation %s", work.FormatDuration(limit), workload.LabelKueueRunLimit, workload.AnnotationPaused)})
	case isAdmitted && c.Attempt < c.stored.Attempt:
		return in.storeClock(ctx, r, timeRun{Total: c.stored.Total})
	case isAdmitted && runs && deadline > 1 && c.Attempt >= float64(deadline) && c.stored.Attempt > 0:
		// Its controller then fails it, for the usual reason.
		c.deadline, r.retryAt = deadline, time.Now().Add(time.Second)
		in.warn(job.Reference(), fmt.Sprintf("has reached its deadline: its pods have run for %d s in all", deadline))
		return in.setDeadline(ctx, job, 1)
	case !isAdmitted && c.timeRun != c.stored:
		return in.storeClock(ctx, r, c.timeRun)
	}
	return nil
}

func (in *Intake) storeClock(ctx context.Context, r *jobRecord, t timeRun) error {
	var value any
	if t != (timeRun{}) {
		value = fmt.Sprintf(`{"attempt":%.1f,"total":%.1f}`, t.Attempt, t.Total)
	}
	err := in.patchJob(ctx, r.watched, kubeapi.MergePatch{"annotations": kubeapi.MergePatch{workload.AnnotationTimeRun: value}}, kubeapi.MergePatch{})
	if err == nil {
		r.clock.stored = t
	}
	return err
}

func (in *Intake) setDeadline(ctx context.Context, job *watchedJob, seconds int64) error {
	return in.patchJob(ctx, job, kubeapi.MergePatch{}, kubeapi.MergePatch{"activeDeadlineSeconds": seconds})
}

func (in *Intake) patchJob(ctx context.Context, job *watchedJob, metadata, spec kubeapi.MergePatch) error {
	metadata["uid"] = job.uid
	body, _ := json.Marshal(kubeapi.MergePatch{"metadata": metadata, "spec": spec}) // maps of strings and numbers
	return kubeapi.IgnoreStatus(in.Evictor.PatchOwner(ctx, job.path, body), http.StatusNotFound)
}

// restoreDeadline makes a Job that has failed equal to its manifest again.
func (in *Intake) restoreDeadline(ctx context.Context, r *jobRecord, job *watchedJob) {
	if r.clock.deadline > 0 && !job.IsDeleted() && in.setDeadline(ctx, job, r.clock.deadline) == nil {
		r.clock.deadline = 0
	}
}
