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

// A queued Job may be dispatched to a neighbour: another cluster, in which a copy of it runs as an ordinary tenant's
// Job. Meanwhile its local pods stay gated and their task is on hold, so a Job that returns has kept its queue
// position.
//
// The copy has a lease (activeDeadlineSeconds), which this cluster extends while it can reach the
// neighbour. If the connection breaks, Kubernetes itself ends the copy. Only after that may the Job
// start locally.

// Neighbour is another cluster that may run this cluster's queued Jobs.
type Neighbour struct {
	Name             string
	Kubeconfig       string        // also names the namespace of the copies
	SourceNamespaces []string      // local namespaces whose Jobs may be sent to this neighbour
	Lease            time.Duration // how long a copy keeps running without contact
}

const (
	reconcileInterval = time.Second
	callTimeout       = 5 * time.Second  // after which a neighbour counts as unreachable
	admissionTimeout  = 30 * time.Second // after which a Job whose copy is not scheduled returns
	leaseMargin       = 15 * time.Second // for the neighbour's clocks, controllers and kubelets
)

// dispatch tracks a Job that was sent to a neighbour, from the decision to send it until none of its pods can still be
// running there.
type dispatch struct {
	neighbour string
	job       *batchv1.Job
	labelled  atomic.Bool // the patch that sets LabelNeighbour has been sent
	admitted  atomic.Bool // each pod of the copy has run a container, perhaps only an init container

	// Only the neighbour's goroutine uses the following fields.

	dispatchedAt   time.Time
	remoteUID      types.UID // of the copy
	resumeSent     bool      // the patch that resumes the copy may have arrived
	hasStartTime   bool      // the copy's status.startTime has been seen
	leaseEnd       time.Time // the copy has ended by then, unless its lease is extended
	endReason      string    // why the dispatch is ending; "" while it continues
	allPodsStarted bool      // none is pending any more, so none can fail to start
	resultsCopied  bool      // the copy's result is on the local pods
}

// neighbour reconciles the Jobs that were dispatched to one cluster.
type neighbour struct {
	Neighbour
	local          *RemoteJobs
	remote         *kubeapi.Client
	namespace      string       // of the copies
	clock          atomic.Int64 // the neighbour's Unix time at its last response
	listedAt       time.Time    // when its Jobs were last listed
	remoteListedAt int64        // listedAt by the neighbour's clock
	unreachable    atomic.Bool
}

// newNeighbour loads a neighbour's kubeconfig, and does not connect yet.
func newNeighbour(x Neighbour) (*neighbour, error) {
	a, namespace, err := kubeapi.Connect(x.Kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("the neighbour %s: %w", x.Name, err)
	}
	n := &neighbour{Neighbour: x, namespace: namespace}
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
func (c clockReader) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := c.RoundTripper.RoundTrip(r)
	if err == nil {
		if at, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
			c.clock.Store(at.Unix())
		}
	}
	return resp, err
}

// reconcile compares the dispatched Jobs with the copies that exist in the neighbour.
func (n *neighbour) reconcile(ctx context.Context) {
	dispatches := n.refreshDispatches(ctx)
	all, err := n.remote.ListJobs(ctx, n.namespace, labelOrigin+"="+n.local.installation)
	if ctx.Err() != nil {
		return
	}
	n.listedAt, n.remoteListedAt = time.Now(), n.clock.Load()
	if failed := err != nil; n.unreachable.Swap(failed) != failed {
		n.local.log.Warn("reachability of a neighbour cluster changed", "neighbour", n.Name, "answers", !failed, "err", err)
	}

	copies := map[string]*batchv1.Job{}
	for _, remoteJob := range all {
		copies[remoteJob.Name] = remoteJob
	}
	for uid, d := range dispatches { // map order is irrelevant: they are independent
		var finished bool
		var err error
		name := remoteJobName(d.job)
		if n.unreachable.Load() {
			finished = d.leaseExpired(n.listedAt)
		} else {
			finished, err = n.advance(ctx, d, copies[name])
			delete(copies, name)
		}
		if finished {
			err = n.finishDispatch(ctx, uid, d)
		}
		if err != nil && ctx.Err() == nil {
			n.local.log.Warn("cannot reconcile a job in a neighbour cluster; will retry",
				"job", d.job.Namespace+"/"+d.job.Name, "neighbour", n.Name, "err", err)
		}
	}

	// The remaining copies belong to no dispatch. They have ended, or were given up during an outage.
	for _, remoteJob := range copies { // map order is irrelevant: they are independent
		if err := n.remote.DeleteJob(ctx, remoteJob); err != nil && ctx.Err() == nil {
			n.local.log.Warn("cannot delete a returned job from a neighbour cluster; will retry",
				"job", remoteJob.Name, "neighbour", n.Name, "err", err)
		}
	}
}

// refreshDispatches returns the dispatches to this neighbour, and marks those whose local Job no longer needs to run as
// ending. It also removes the neighbour's label from local Jobs whose dispatch has already ended.
func (n *neighbour) refreshDispatches(ctx context.Context) map[types.UID]*dispatch {
	out := n.local.sentTo(n.Name)
	localJobs, err := n.local.api.ListJobs(ctx, "", LabelNeighbour+"="+n.Name)
	if err != nil { // Their state is unknown, so they continue.
		return out
	}
	for _, j := range localJobs {
		if !n.local.IsDispatched(j.UID) { // A delayed patch set the label after the dispatch had ended.
			clearNeighbourLabel(ctx, n.local.api, j) //nolint:errcheck // it is tried again
		}
	}
	for uid, d := range out { // map order is irrelevant: they are independent
		i := slices.IndexFunc(localJobs, func(j *batchv1.Job) bool { return j.UID == uid })
		if i >= 0 {
			d.job = localJobs[i]
		}
		if i < 0 || d.job.DeletionTimestamp != nil || suspended(d.job) || finalCondition(d.job) != nil {
			d.endReason = "it is no longer needed"
		}
	}
	return out
}

// leaseExpired reports whether it is certain that no pod of the Job still runs in an unreachable neighbour.
func (d *dispatch) leaseExpired(now time.Time) bool {
	if !d.hasStartTime {
		// A copy that was never told to resume runs nothing. If the patch was sent, it may arrive at any time, so the
		// end of the lease is unknown.
		return !d.resumeSent
	}
	grace := 30 * time.Second // Kubernetes' default
	if s := d.job.Spec.Template.Spec.TerminationGracePeriodSeconds; s != nil {
		grace = time.Duration(*s) * time.Second
	}
	return now.After(d.leaseEnd.Add(grace + leaseMargin))
}

// advance takes the next step of a dispatch. remoteJob is the Job's copy, or nil if there is none. finished is true
// once no pod of the copy runs.
//
// Normally, successive calls create the copy in the suspended state, resume it, extend its lease while it runs, and
// copy its results back. If endReason is set before that, they delete the copy and wait until its pods are gone.
func (n *neighbour) advance(ctx context.Context, d *dispatch, remoteJob *batchv1.Job) (finished bool, err error) {
	switch {
	case remoteJob == nil && d.remoteUID == "" && !d.hasStartTime && d.endReason == "": // The copy has not been created yet.
		if remoteJob, err = n.remote.CreateJob(ctx, n.buildRemoteJob(d.job)); err == nil {
			d.remoteUID, d.resumeSent = remoteJob.UID, false
		} else if c := kubeapi.StatusCode(err); c >= http.StatusBadRequest &&
			c < http.StatusInternalServerError &&
			c != http.StatusConflict {
			// A 4xx status ends the dispatch, except for a conflict, which means that a copy already exists.
			d.endReason, err = "that cluster rejected it: "+err.Error(), nil
		}
		return false, err
	case remoteJob == nil: // Its pods may still be terminating.
		pods, err := n.remote.PodsOfJob(ctx, n.namespace, remoteJobName(d.job))
		return err == nil && len(pods) == 0, err
	case !d.hasStartTime && remoteJob.UID != d.remoteUID: // left over from an earlier dispatch
		return false, n.remote.DeleteJob(ctx, remoteJob)
	case finalCondition(remoteJob) != nil: // The copy has completed or failed.
		if d.endReason == "" {
			d.endReason = "it was recalled" // The copy's podFailurePolicy fails it when a pod is preempted.
			if reason := finalCondition(remoteJob).Reason; reason != batchv1.JobReasonPodFailurePolicy {
				d.endReason = "it has ended there (" + reason + ")"
			}
		}
		err = n.copyResults(ctx, d, remoteJob)
		return err == nil, err
	case d.endReason != "":
		return false, n.remote.DeleteJob(ctx, remoteJob)
	case !suspended(remoteJob):
		return false, errors.Join(n.extendLease(ctx, d, remoteJob), n.checkAdmission(ctx, d))
	case d.resumeSent: // The copy is suspended, although the patch that resumes it was sent.
		d.endReason = "it was suspended there"
		return false, nil
	}

	// The copy is new and still suspended, so resume it.
	d.resumeSent = true // Set first, since the response may be lost. A delayed patch can only resume this copy.
	return false, n.remote.PatchJob(ctx, remoteJob, kubeapi.MergePatch{"spec": kubeapi.MergePatch{"suspend": false}})
}

// extendLease moves the deadline of a running copy forward.
func (n *neighbour) extendLease(ctx context.Context, d *dispatch, remoteJob *batchv1.Job) (err error) {
	if remoteJob.Status.StartTime == nil {
		return nil
	}
	d.hasStartTime = true
	d.leaseEnd = n.listedAt.Add(n.Lease)
	if d.job.Annotations[annotationCopyStarted] == "" { // Persist hasStartTime across a restart of this server.
		err = n.local.api.PatchJob(ctx, d.job, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{"annotations": kubeapi.MergePatch{annotationCopyStarted: "true"}}})
	}

	lease := int64(n.Lease / time.Second)
	// activeDeadlineSeconds counts from the Job's start, so the new value is the copy's age plus one lease. To save API
	// writes, it is patched only if that gains at least a quarter of a lease.
	deadline := n.remoteListedAt - remoteJob.Status.StartTime.Unix() + lease
	if current := remoteJob.Spec.ActiveDeadlineSeconds; current != nil && deadline-*current < lease/4 {
		return err
	}
	return errors.Join(err, n.remote.PatchJob(ctx, remoteJob,
		kubeapi.MergePatch{"spec": kubeapi.MergePatch{"activeDeadlineSeconds": deadline}}))
}

// checkAdmission checks whether a copy's pods have started. If the neighbour has no capacity, the dispatch ends so that
// another Job can be tried.
func (n *neighbour) checkAdmission(ctx context.Context, d *dispatch) error {
	if d.allPodsStarted {
		return nil
	}
	pods, err := n.remote.PodsOfJob(ctx, n.namespace, remoteJobName(d.job))
	if err != nil {
		return err
	}

	bound, begun, started := 0, true, true
	for _, p := range pods {
		if p.Spec.NodeName != "" {
			bound++
		}
		started = started && p.Status.Phase != corev1.PodPending
		begun = begun && (p.Status.Phase != corev1.PodPending || slices.ContainsFunc(p.Status.InitContainerStatuses, hasRun))
		// Look for start errors, such as an image that only this cluster has.
		for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
			if w := s.State.Waiting; w != nil && podinfo.IsStartError(w.Reason) {
				d.endReason = "it cannot start there: " + w.Reason
				return nil
			}
		}
	}

	wantedPods := int(*d.job.Spec.Parallelism)
	if completions := d.job.Spec.Completions; completions != nil {
		wantedPods = min(wantedPods, int(*completions))
	}
	switch {
	case bound >= wantedPods && !begun: // Its images are being pulled.
	case bound >= wantedPods:
		d.allPodsStarted = started
		if d.admitted.Swap(true) {
			break
		}
		n.local.setStatus(ctx, d.job, "RunsIn-"+n.Name,
			"runs in the cluster "+n.Name+", as job "+remoteJobName(d.job)+" of its namespace "+n.namespace)
	case n.listedAt.Sub(d.dispatchedAt) > admissionTimeout:
		d.endReason = "that cluster has no capacity now"
	}
	return nil
}

func hasRun(s corev1.ContainerStatus) bool {
	return s.State.Running != nil || s.State.Terminated != nil || s.LastTerminationState.Terminated != nil
}

// copyResults copies the final status of the remote pods to the local pods. If the copy succeeded, all local pods
// succeed. If it failed, only the pod that caused the failure is marked as failed, and the others run again. After a
// preemption or an expired lease, all pods run again.
func (n *neighbour) copyResults(ctx context.Context, d *dispatch, remoteJob *batchv1.Job) error {
	if d.resultsCopied {
		return nil
	}
	remotePods, err := n.remote.PodsOfJob(ctx, n.namespace, remoteJob.Name)
	if err != nil {
		return err
	}
	localPods, err := n.local.api.PodsOfJob(ctx, d.job.Namespace, d.job.Name)
	if err != nil {
		return err
	}

	succeeded := finalCondition(remoteJob).Type == batchv1.JobComplete
	for _, p := range localPods {
		i := slices.IndexFunc(remotePods, func(r corev1.Pod) bool {
			return endedOnItsOwn(&r, succeeded) && completionIndex(&r) == completionIndex(&p)
		})
		// Skip a pod that already has its result. After a failure, also skip a pod without a failed counterpart.
		if p.Status.Phase != corev1.PodPending || i < 0 && !succeeded {
			continue
		}
		finalStatus := corev1.PodStatus{Phase: corev1.PodSucceeded}
		if i >= 0 {
			finalStatus = remotePods[i].Status
			remotePods = slices.Delete(remotePods, i, i+1)
		}
		if err := setFinalStatus(ctx, n.local.api, &p, finalStatus); err != nil {
			return err
		}
		if !succeeded {
			break
		}
	}
	d.resultsCopied = true
	return nil
}

// finishDispatch returns a Job to the local queue.
func (n *neighbour) finishDispatch(ctx context.Context, uid types.UID, d *dispatch) error {
	if err := clearNeighbourLabel(ctx, n.local.api, d.job); err != nil {
		return err
	}
	if n.unreachable.Load() {
		d.endReason = "that cluster is unreachable, and the job's lease there has expired"
	}
	n.local.setStatus(ctx, d.job, corev1.PodReasonSchedulingGated, "is back from the cluster "+n.Name+": "+d.endReason)
	n.local.requeueLocally(uid)
	return nil
}
