package multicluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// A queued Job may visit a neighbour: another cluster, in which a copy of it is an ordinary
// tenant's Job. Meanwhile its local pods stay gated and their task is on hold, so a Job that
// returns has kept its queue position.
//
// The copy has a lease (activeDeadlineSeconds), which this cluster extends while it can reach the
// neighbour. If the connection breaks, Kubernetes itself ends the copy. Only after that may the Job
// start locally.

// Neighbour is another cluster that may run this cluster's queued Jobs.
type Neighbour struct {
	Name       string
	Kubeconfig string        // also names the namespace of the copies
	From       []string      // namespaces whose jobs may go there
	Lease      time.Duration // how long a copy keeps running without contact
}

const (
	visitTick        = time.Second
	callTimeout      = 5 * time.Second  // after which a neighbour counts as unreachable
	admissionTimeout = 30 * time.Second // after which a Job whose copy is not scheduled returns
	leaseMargin      = 15 * time.Second // for the neighbour's clocks, controllers and kubelets
)

// visit is a Job's stay in a neighbour, from the decision to send it until nothing of it can run
// there any more.
type visit struct {
	neighbour string
	job       *batchv1.Job
	labelled  atomic.Bool // the patch that sets LabelNeighbour has been sent
	admitted  atomic.Bool // all pods of the copy have started

	// Only the neighbour's goroutine uses the following fields.

	since     time.Time
	remoteUID types.UID // of the copy
	resumed   bool      // the patch that resumes the copy may have arrived
	started   bool      // the copy has a start time
	leaseEnd  time.Time // the copy has ended by then, unless its lease is extended
	endReason string    // why the Job is to return
	reported  bool      // the copy's result is on the local pods
}

// neighbour reconciles the visits to one cluster.
type neighbour struct {
	Neighbour
	home           *Visits
	remote         *kubeapi.Client
	namespace      string       // of the copies
	clock          atomic.Int64 // its Unix time at its last response
	listedAt       time.Time    // when its Jobs were last listed
	remoteListedAt int64        // the same by its own clock
	unreachable    atomic.Bool
}

// newNeighbour loads a neighbour's kubeconfig, and does not connect yet.
func newNeighbour(x Neighbour) (*neighbour, error) {
	a, space, err := kubeapi.Connect(x.Kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("the neighbour %s: %w", x.Name, err)
	}
	n := &neighbour{Neighbour: x, namespace: space}
	c := rest.CopyConfig(a.Config)
	c.Timeout = callTimeout
	c.Wrap(func(to http.RoundTripper) http.RoundTripper { return clockReader{to, &n.clock} })
	client, err := rest.RESTClientFor(c)
	n.remote = &kubeapi.Client{RESTClient: client, Config: c, Parameters: a.Parameters}
	return n, err
}

// clockReader records the Date header of each response, so that the clocks of two clusters are
// never compared.
type clockReader struct {
	http.RoundTripper
	clock *atomic.Int64
}

// RoundTrip implements http.RoundTripper.
func (t clockReader) RoundTrip(r *http.Request) (*http.Response, error) {
	answer, err := t.RoundTripper.RoundTrip(r)
	if err == nil {
		if at, err := http.ParseTime(answer.Header.Get("Date")); err == nil {
			t.clock.Store(at.Unix())
		}
	}
	return answer, err
}

// reconcile compares the visits with the Jobs that exist in the neighbour.
func (n *neighbour) reconcile(ctx context.Context) {
	visits := n.activeVisits(ctx)
	all, err := n.remote.ListJobs(ctx, n.namespace, labelVisitor+"="+n.home.installation)
	if ctx.Err() != nil {
		return
	}
	n.listedAt, n.remoteListedAt = time.Now(), n.clock.Load()
	if failed := err != nil; n.unreachable.Swap(failed) != failed {
		n.home.log.Warn("reachability of a neighbour cluster changed", "neighbour", n.Name, "answers", !failed, "err", err)
	}
	copies := map[string]*batchv1.Job{}
	for _, t := range all {
		copies[t.Name] = t
	}
	for uid, v := range visits { // order: they are independent
		var over bool
		var err error
		name := visitorName(v.job)
		if n.unreachable.Load() {
			over = v.leaseExpired(n.listedAt)
		} else {
			over, err = n.advance(ctx, v, copies[name])
			delete(copies, name)
		}
		if over {
			err = n.finishVisit(ctx, uid, v)
		}
		if err != nil && ctx.Err() == nil {
			n.home.log.Warn("cannot reconcile a job in a neighbour cluster; will retry", "job", v.job.Namespace+"/"+v.job.Name, "neighbour", n.Name, "err", err)
		}
	}
	for _, t := range copies { // order: as above. These have ended, or were given up during an outage.
		if err := n.remote.DeleteJob(ctx, t); err != nil && ctx.Err() == nil {
			n.home.log.Warn("cannot delete a returned job from a neighbour cluster; will retry", "job", t.Name, "neighbour", n.Name, "err", err)
		}
	}
}

// activeVisits returns the visits to this neighbour, and marks those whose local Job no longer
// needs to run.
func (n *neighbour) activeVisits(ctx context.Context) map[types.UID]*visit {
	out := n.home.sentTo(n.Name)
	localJobs, err := n.home.api.ListJobs(ctx, "", LabelNeighbour+"="+n.Name)
	if err != nil { // Their state is unknown, so they continue.
		return out
	}
	for _, j := range localJobs {
		if !n.home.IsAway(j.UID) { // The Job returned before its label was set.
			clearNeighbourLabel(ctx, n.home.api, j) //nolint:errcheck // it is tried again
		}
	}
	for uid, v := range out { // order: they are independent
		i := slices.IndexFunc(localJobs, func(j *batchv1.Job) bool { return j.UID == uid })
		if i >= 0 {
			v.job = localJobs[i]
		}
		if i < 0 || v.job.DeletionTimestamp != nil || suspended(v.job) || finalCondition(v.job) != nil {
			v.endReason = "it is no longer needed"
		}
	}
	return out
}

// leaseExpired reports whether nothing of a Job can still run in an unreachable neighbour.
func (v *visit) leaseExpired(now time.Time) bool {
	if !v.started { // The patch that resumes it may still arrive.
		return !v.resumed
	}
	grace := 30 * time.Second // Kubernetes' default
	if s := v.job.Spec.Template.Spec.TerminationGracePeriodSeconds; s != nil {
		grace = time.Duration(*s) * time.Second
	}
	return now.After(v.leaseEnd.Add(grace + leaseMargin))
}

// advance takes the next step of a visit. It is over once nothing of the Job runs in the neighbour.
func (n *neighbour) advance(ctx context.Context, v *visit, t *batchv1.Job) (over bool, err error) {
	switch {
	case t == nil && v.remoteUID == "" && !v.started && v.endReason == "":
		if t, err = n.remote.CreateJob(ctx, n.visitor(v.job)); err == nil {
			v.remoteUID, v.resumed = t.UID, false
		} else if c := kubeapi.StatusCode(err); c >= http.StatusBadRequest && c < http.StatusInternalServerError && c != http.StatusConflict {
			v.endReason, err = "that cluster rejected it: "+err.Error(), nil
		}
		return false, err
	case t == nil: // Its pods may still be terminating.
		pods, err := n.remote.PodsOfJob(ctx, n.namespace, visitorName(v.job))
		return err == nil && len(pods) == 0, err
	case !v.started && t.UID != v.remoteUID: // of another visit
		return false, n.remote.DeleteJob(ctx, t)
	case finalCondition(t) != nil:
		if v.endReason == "" {
			v.endReason = "it was recalled"
			if how := finalCondition(t).Reason; how != batchv1.JobReasonPodFailurePolicy {
				v.endReason = "it has ended there (" + how + ")"
			}
		}
		err = n.copyResults(ctx, v, t)
		return err == nil, err
	case v.endReason != "":
		return false, n.remote.DeleteJob(ctx, t)
	case !suspended(t):
		return false, errors.Join(n.extendLease(ctx, v, t), n.checkAdmission(ctx, v))
	case v.resumed:
		v.endReason = "it was suspended there"
		return false, nil
	}
	v.resumed = true // Set first, since the response may be lost. A delayed patch can only resume this copy.
	return false, n.remote.PatchJob(ctx, t, kubeapi.MergePatch{"spec": kubeapi.MergePatch{"suspend": false}})
}

// extendLease moves the deadline of a running copy forward.
func (n *neighbour) extendLease(ctx context.Context, v *visit, t *batchv1.Job) (err error) {
	if t.Status.StartTime == nil {
		return nil
	}
	v.started, v.leaseEnd = true, n.listedAt.Add(n.Lease)
	if v.job.Annotations[annotationBegun] == "" {
		err = n.home.api.PatchJob(ctx, v.job, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{"annotations": kubeapi.MergePatch{annotationBegun: "true"}}})
	}
	lease := int64(n.Lease / time.Second)
	deadline := n.remoteListedAt - t.Status.StartTime.Unix() + lease
	if now := t.Spec.ActiveDeadlineSeconds; now != nil && deadline-*now < lease/4 {
		return err
	}
	return errors.Join(err, n.remote.PatchJob(ctx, t, kubeapi.MergePatch{"spec": kubeapi.MergePatch{"activeDeadlineSeconds": deadline}}))
}

// checkAdmission checks whether a copy's pods have started. If the neighbour has no capacity, the
// Job returns so that another can be tried.
func (n *neighbour) checkAdmission(ctx context.Context, v *visit) error {
	if v.admitted.Load() {
		return nil
	}
	pods, err := n.remote.PodsOfJob(ctx, n.namespace, visitorName(v.job))
	if err != nil {
		return err
	}
	bound, started := 0, true
	for _, p := range pods {
		if p.Spec.NodeName != "" {
			bound++
		}
		started = started && p.Status.Phase != corev1.PodPending
		for _, s := range p.Status.ContainerStatuses { // such as an image that only this cluster has
			if w := s.State.Waiting; w != nil && podinfo.IsStartError(w.Reason) {
				v.endReason = "it cannot start there: " + w.Reason
				return nil
			}
		}
	}
	wants := int(*v.job.Spec.Parallelism)
	if all := v.job.Spec.Completions; all != nil {
		wants = min(wants, int(*all))
	}
	switch {
	case bound >= wants && !started: // Its images are being pulled.
	case bound >= wants:
		v.admitted.Store(true)
		n.home.setStatus(ctx, v.job, "RunsIn-"+n.Name, "runs in the cluster "+n.Name+", as job "+visitorName(v.job)+" of its namespace "+n.namespace)
	case n.listedAt.Sub(v.since) > admissionTimeout:
		v.endReason = "that cluster has no capacity now"
	}
	return nil
}

// copyResults ends the local pods as the copy's pods ended: all of them after a success, and after
// a failure only the one that failed on its own. The others run again, as do all after a preemption
// or an expired lease.
func (n *neighbour) copyResults(ctx context.Context, v *visit, t *batchv1.Job) error {
	if v.reported {
		return nil
	}
	remotePods, err := n.remote.PodsOfJob(ctx, n.namespace, t.Name)
	if err != nil {
		return err
	}
	localPods, err := n.home.api.PodsOfJob(ctx, v.job.Namespace, v.job.Name)
	if err != nil {
		return err
	}
	succeeded := finalCondition(t).Type == batchv1.JobComplete
	for _, p := range localPods {
		i := slices.IndexFunc(remotePods, func(r corev1.Pod) bool {
			return endedOnItsOwn(&r, succeeded) && completionIndex(&r) == completionIndex(&p)
		})
		if p.Status.Phase != corev1.PodPending || i < 0 && !succeeded {
			continue
		}
		end := corev1.PodStatus{Phase: corev1.PodSucceeded}
		if i >= 0 {
			end = remotePods[i].Status
			remotePods = slices.Delete(remotePods, i, i+1)
		}
		if err := setFinalStatus(ctx, n.home.api, &p, end); err != nil {
			return err
		}
		if !succeeded {
			break
		}
	}
	v.reported = true
	return nil
}

// finishVisit returns a Job to the local queue.
func (n *neighbour) finishVisit(ctx context.Context, uid types.UID, v *visit) error {
	if err := clearNeighbourLabel(ctx, n.home.api, v.job); err != nil {
		return err
	}
	if n.unreachable.Load() {
		v.endReason = "that cluster is unreachable, and the job's lease there has expired"
	}
	n.home.setStatus(ctx, v.job, corev1.PodReasonSchedulingGated, "is back from the cluster "+n.Name+": "+v.endReason)
	n.home.returned(uid)
	return nil
}
