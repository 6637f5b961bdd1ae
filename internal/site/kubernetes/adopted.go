package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/intake"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// This file starts adopted pods: pods that another controller, such as a Job, has created. Each becomes a member of a
// gpupool task, and waits at a scheduling gate until the scheduling engine has placed that task. Starting a member
// removes the gate. Stopping it evicts the pod, and the controller creates a new one. A failed pod's GPUs stay reserved
// for its replacement.

// ungateWait is how long a start waits for its pod to be ungated.
const ungateWait = 5 * time.Second

// startAdopted ungates the pod of a member. If that takes longer than ungateWait, as in a burst of pods, it returns nil
// and continues in the background. Returning a timeout would be unsafe: the pod might have been ungated anyway, and
// would then be evicted because it has no lease (GPU allocation).
func (c *Cluster) startAdopted(ctx context.Context, s runner.Spec) error {
	c.nodes.SetCPUAndMemoryBudget(s.ID.Owner(), s)

	// In a staggered gang, some pods are created only once others run, so the wait for the pod is part of the
	// background work. Any other pod is awaited here.
	start := func() error { return c.startWhenPodCreated(s) }
	if !podinfo.IsStaggered(s.AdoptedWorkload) {
		pod, err := c.awaitPlacedPod(ctx, s)
		if pod == nil {
			return err
		}
		fitsNode := err == nil // Otherwise the pod still starts, but kube-scheduler may choose another node.
		start = func() error { return c.ungateAndBind(c.lifetimeCtx, s, pod, fitsNode) }
	}

	// detached is closed when this function stops waiting. A later error then ends the member through FailStart.
	result, detached := make(chan error), make(chan struct{})
	c.wg.Go(func() {
		err := start()
		select {
		case result <- err:
			return
		case <-detached:
		}
		if err != nil && c.lifetimeCtx.Err() == nil {
			c.pods.FailStart(s.ID, err)
		}
	})
	select {
	case err := <-result:
		return err
	case <-time.After(ungateWait):
		close(detached)
		return nil
	}
}

// startWhenPodCreated starts a member of a staggered gang, whose pods are created one after another. The member's GPUs
// stay reserved until its pod exists, or until the member is stopped, for example by the start timeout.
//
// The pod may not fit the member's node, for example if an operator has tied it to another pod's node. kube-scheduler
// then chooses the node where that is safe, because failing the start would restart the whole gang.
func (c *Cluster) startWhenPodCreated(s runner.Spec) error {
	pod, err := c.pods.AwaitPodCreated(c.lifetimeCtx, s.ID)
	if pod == nil {
		return err
	}
	var fitErr error
	if len(s.Devices) > 0 {
		fitErr = c.nodes.CheckFit(pod, s.Host)
	}
	if fitErr != nil && (c.binder.MustPin(pod, s) || c.nodes.MayPreemptOtherNamespace(pod)) {
		return fitErr
	}
	if err := c.nodes.CheckNoEviction(pod, s); err != nil {
		return err
	}
	return c.ungateAndBind(c.lifetimeCtx, s, pod, fitErr == nil)
}

// ungateAndBind ungates a pod, and directs it to its member's node if it fits there.
func (c *Cluster) ungateAndBind(ctx context.Context, s runner.Spec, gatedPod *corev1.Pod, fits bool) error {
	steering := podctl.AnyNode
	if fits && len(s.Devices) > 0 {
		steering = c.steeringFor(ctx, gatedPod, s)
	} else if node := c.nodes.NodeForPreemption(gatedPod); node != "" && c.nodes.MayPreemptOtherNamespace(gatedPod) {
		// The pod fits only by preemption. Pin it to a node where that cannot evict another tenant's GPU pod.
		steering = podctl.PinNode
		s.Host = node
	}
	owner, _ := c.owners.WorkloadOf(ctx, gatedPod, time.Time{}) // After an error, the intake adds the label.
	defer c.binder.NoteBound(gatedPod)
	pod, err := c.binder.Ungate(ctx, gatedPod, s, steering, owner.Reruns)
	if err != nil {
		return err
	}
	return c.awaitBinding(ctx, s, pod)
}

// steeringFor chooses how a pod is directed to its node. Pinning, by required node affinity, takes one API write fewer
// than nominating, and confines kube-scheduler's preemption to the node that was checked. However, a pinned pod that
// does not fit must be recreated, and an autoscaler cannot remove the node of a pinned pod.
func (c *Cluster) steeringFor(ctx context.Context, p *corev1.Pod, s runner.Spec) podctl.Steering {
	switch {
	case c.binder.MustPin(p, s):
		return podctl.PinNode
	case podinfo.HasPreferences(p): // Only kube-scheduler can score its affinities or spread constraints.
		return podctl.AnyNode
	case podinfo.RunsIndefinitely(p): // Nominate, so that an autoscaler can still remove the node.
	case c.nodes.MayPreemptOtherNamespace(p):
		return podctl.PinNode
	case s.ID.Epoch == 1 && s.Members == 1 && podinfo.HasSimpleConstraints(p):
		// This is the first placement of a single pod whose constraints gpupool has fully checked. Pin it if it can be
		// recreated without counting as a failure. The zero time accepts cached owners of any age.
		if o, err := c.owners.WorkloadOf(ctx, p, time.Time{}); err == nil && o.Replaceable {
			return podctl.PinNode
		}
	}
	return podctl.NominateNode
}

// detachFromTask removes a running pod from its task without stopping it. If the pod's namespace is managed, a new task
// is then created for the pod.
func (c *Cluster) detachFromTask(ctx context.Context, p *corev1.Pod) error {
	updated := p.DeepCopy()
	removed := kubeapi.MergePatch{}
	for _, key := range []string{podinfo.AnnotationMemberID, podinfo.AnnotationAdopted, podinfo.AnnotationGPUNumbers} {
		removed[key] = nil
		delete(updated.Annotations, key)
	}
	err := c.api.PatchPod(ctx, p, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{"uid": p.UID, "annotations": removed}})
	if err == nil {
		c.pods.Observe(p, true /* gone */)     // The task sees its pod as deleted.
		c.updatePod(updated, false /* gone */) // The pod reappears without a task.
	}
	return err
}

// awaitPlacedPod waits for the gated pod of a member, and checks that it still fits its placement. It returns:
//
//   - (pod, nil) if the pod fits.
//   - (nil, err) if the pod cannot start.
//   - (pod, err) if the pod does not fit, but may start on another node that kube-scheduler finds.
//
// The last applies only to an inferred gang: pods that gpupool merely assumes to belong together, such as those of a
// plain Job. They may be independent, and the others may already be running.
func (c *Cluster) awaitPlacedPod(ctx context.Context, s runner.Spec) (*corev1.Pod, error) {
	pod, err := c.pods.AwaitGated(ctx, s.ID)
	if err != nil {
		return nil, err
	}
	if o := metav1.GetControllerOf(pod); o != nil && c.remoteJobs.IsDispatched(o.UID) {
		return nil, errors.New("its job runs in a neighbour cluster")
	}

	if err := c.checkPlacement(pod, s); err != nil {
		owner, _ := c.owners.WorkloadOf(ctx, pod, time.Time{})
		inInferredGang := s.Members > 1 && owner.Gang.Inferred()
		if inInferredGang && !c.binder.MustPin(pod, s) && !c.nodes.MayPreemptOtherNamespace(pod) {
			return pod, err
		}
		time.AfterFunc(time.Second, func() { c.pods.RequestReconcile(pod) }) // The delay lets the engine requeue the task first.
		return nil, err
	}
	return pod, nil
}

// checkPlacement checks that a pod fits its member's allocation, which may have been sized for an earlier pod.
func (c *Cluster) checkPlacement(p *corev1.Pod, s runner.Spec) error {
	if err := c.nodes.CheckNoEviction(p, s); err != nil || len(s.Devices) == 0 {
		// A member without devices is admitted by quota only, and has no node to check.
		return err
	}
	if l := podinfo.HostRequestsOf(p); l.CPUMilli > s.CPUMilli || l.MemoryBytes > s.MemoryMiB*podinfo.MiB {
		return fmt.Errorf("pod %s needs more CPU or memory than the pod that it replaces", p.Name)
	}
	return c.nodes.CheckFit(p, s.Host)
}

// startReplacement starts a gated pod on the allocation of a member's failed pod. If it does not fit the node, the task
// is requeued.
func (c *Cluster) startReplacement(ctx context.Context, s runner.Spec) {
	c.wg.Go(func() {
		pod, err := c.awaitPlacedPod(ctx, s)
		if err == nil {
			err = c.ungateAndBind(ctx, s, pod, true /* fits */)
		}
		if err == nil || ctx.Err() != nil { // A server that is shutting down reports nothing.
			return
		}
		c.opts.Log.Warn("cannot replace a failed pod", "err", err)
		if kubeapi.HasStatus(err, http.StatusNotFound, http.StatusConflict) {
			// The replacement was deleted too. Keep the allocation for the next pod.
			return
		}
		c.pods.EndMemberWithoutPod(s.ID, &runner.Exit{KilledExternally: true, LostReason: err.Error()})
	})
}

// resumeJob resumes a task's job if gpupool has suspended it.
func (c *Cluster) resumeJob(task work.TaskID) {
	c.wg.Go(func() { c.evictor.Resume(c.lifetimeCtx, task) })
}

// markDisrupted keeps a pod's failure, which its node has caused, from counting against its Job.
func (c *Cluster) markDisrupted(p *corev1.Pod, reason string) {
	c.wg.Go(func() { c.evictor.MarkDisrupted(c.lifetimeCtx, p, reason) })
}

// Recover implements site.Adopter.
func (c *Cluster) Recover(all []site.Adopted) { c.pods.Restore(all) }

// Intake implements site.Adopter.
func (c *Cluster) Intake(ctx context.Context, q site.Queue) { c.intake(q).Run(ctx, &c.wg) }

func (c *Cluster) intake(q site.Queue) *intake.Intake {
	return intake.New(intake.Deps{
		API:            c.api,
		Nodes:          c.nodes,
		Pods:           c.pods,
		Binder:         c.binder,
		Evictor:        c.evictor,
		Owners:         c.owners,
		RemoteJobs:     c.remoteJobs,
		Exporters:      c.exporters,
		UpdatePod:      c.updatePod,
		DetachFromTask: c.detachFromTask,
		Superseded:     c.superseded,
		WorkerTemplate: c.opts.Workers.Template,
		Log:            c.opts.Log,
		Namespace:      c.opts.Namespace,
		Installation:   c.opts.Installation,
		MaxScaleUpGPUs: c.opts.MaxScaleUpGPUs,
		StartTimeout:   c.opts.StartTimeout,
		MaxGrace:       c.opts.MaxGrace,
		WithoutDRA:     c.withoutDRA,
	}, q)
}
