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
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// The pods of other controllers are adopted, never created. They wait at a scheduling gate until the
// engine has placed them. To start one is to ungate it. To stop one is to evict it, upon which its
// controller creates another. One that fails keeps its GPUs for its replacement.

// ungateWait is how long a start waits for its pod to be ungated.
const ungateWait = 5 * time.Second

// startAdopted ungates the pod of a member. If the API server is slow, as in a burst, that goes on in the
// background while the member reports progress. A start that timed out instead might have ungated its pod
// all the same, which would then be evicted for having no lease.
func (c *Cluster) startAdopted(ctx context.Context, s runner.Spec) error {
	c.nodes.SetBudget(members.OwnerOfProgram(s.ID), s)
	start := func() error { return c.startLate(s) }
	if !podinfo.IsStaggered(s.Adopted) {
		pod, err := c.placedPod(ctx, s)
		if pod == nil {
			return err
		}
		start = func() error { return c.ungateAndBind(c.life, s, pod, err == nil) }
	}
	result, detached := make(chan error), make(chan struct{})
	c.wait.Go(func() {
		err := start()
		select {
		case result <- err:
			return
		case <-detached:
		}
		if err != nil && c.life.Err() == nil {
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

// startLate starts a member of a gang whose pods appear one after another. It holds the member's GPUs until there is
// a pod, or until the member is stopped, which the start timeout sees to.
func (c *Cluster) startLate(s runner.Spec) error {
	pod, err := c.pods.AwaitLate(c.life, s.ID)
	if pod == nil {
		return err
	}
	return c.startInGang(c.life, s, pod)
}

// startInGang starts a pod that its task's placement did not know. If it does not fit the member's node, as when an
// operator has tied it to another pod's, kube-scheduler chooses one: the alternative is to restart the whole gang.
func (c *Cluster) startInGang(ctx context.Context, s runner.Spec, pod *corev1.Pod) error {
	var misfit error
	if len(s.Devices) > 0 {
		misfit = c.nodes.CheckFit(pod, s.Host)
	}
	if misfit != nil && (c.binder.MustPin(pod, s) || c.nodes.OutranksOthers(pod)) {
		return misfit
	}
	if err := c.nodes.CheckNoEviction(pod, s); err != nil {
		return err
	}
	return c.ungateAndBind(ctx, s, pod, misfit == nil)
}

// ungateAndBind ungates a pod, and directs it to its member's node if it fits there.
func (c *Cluster) ungateAndBind(ctx context.Context, s runner.Spec, gatedPod *corev1.Pod, fits bool) error {
	how := podctl.AnyNode
	if fits && len(s.Devices) > 0 {
		how = c.steeringFor(ctx, gatedPod, s)
	} else if node := c.nodes.NodeForPreemption(gatedPod); node != "" && c.nodes.OutranksOthers(gatedPod) { // Elsewhere it could evict another tenant's pod.
		how, s.Host = podctl.PinNode, node
	}
	pod, err := c.binder.Ungate(ctx, gatedPod, s, how)
	if err != nil {
		return err
	}
	return c.awaitBinding(ctx, s, pod)
}

// steeringFor chooses how a pod is directed to its node. A pin saves a write to the API server, and confines
// kube-scheduler's preemption to the node that was checked. But a miss costs the pod, and an autoscaler cannot remove
// the node of a pinned pod.
func (c *Cluster) steeringFor(ctx context.Context, p *corev1.Pod, s runner.Spec) podctl.Steering {
	switch {
	case c.binder.MustPin(p, s):
		return podctl.PinNode
	case podinfo.HasPreferences(p):
		return podctl.AnyNode
	case podinfo.RunsIndefinitely(p):
	case c.nodes.OutranksOthers(p):
		return podctl.PinNode
	case s.ID.Epoch == 1 && s.Members == 1 && podinfo.IsPlain(p):
		if o, err := c.owners.Of(ctx, p, time.Time{}); err == nil && o.Replaceable {
			return podctl.PinNode
		}
	}
	return podctl.NominateNode
}

// disown takes a running pod out of its task. If its namespace is managed, it then gets a new one.
func (c *Cluster) disown(ctx context.Context, p *corev1.Pod) error {
	now := p.DeepCopy()
	removed := kubeapi.MergePatch{}
	for _, key := range []string{podinfo.AnnotationProgram, podinfo.AnnotationAdopted, podinfo.AnnotationNumbers} {
		removed[key] = nil
		delete(now.Annotations, key)
	}
	err := c.api.PatchPod(ctx, p, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{"uid": p.UID, "annotations": removed}})
	if err == nil {
		c.pods.Observe(p, true)
		c.updatePod(now, false)
	}
	return err
}

// placedPod returns the gated pod of a member, or an error if its placement has turned out wrong. It returns both if
// kube-scheduler should find another node, because the rest of its loose gang may be running.
func (c *Cluster) placedPod(ctx context.Context, s runner.Spec) (*corev1.Pod, error) {
	pod, err := c.pods.AwaitGated(ctx, s.ID)
	if err != nil {
		return nil, err
	}
	if o := metav1.GetControllerOf(pod); o != nil && c.visits.IsAway(o.UID) {
		return nil, errors.New("its job runs in a neighbour cluster")
	}
	if err := c.checkPlacement(pod, s); err != nil {
		if o, _ := c.owners.Of(ctx, pod, time.Time{}); s.Members > 1 && o.Gang.Loose() && !c.binder.MustPin(pod, s) && !c.nodes.OutranksOthers(pod) {
			return pod, err
		}
		time.AfterFunc(time.Second, func() { c.pods.Reconsider(pod) }) // by then the task is queued again
		return nil, err
	}
	return pod, nil
}

// checkPlacement checks a pod against what its task was given, perhaps for an earlier pod.
func (c *Cluster) checkPlacement(p *corev1.Pod, s runner.Spec) error {
	if err := c.nodes.CheckNoEviction(p, s); err != nil || len(s.Devices) == 0 { // without devices it holds quota only
		return err
	}
	if l := podinfo.LoadOf(p); l.CPUMilli > s.CPUMilli || l.Bytes > s.MemoryMiB*podinfo.MiB {
		return fmt.Errorf("pod %s needs more CPU or memory than the pod that it replaces", p.Name)
	}
	return c.nodes.CheckFit(p, s.Host)
}

// replace starts a gated pod in the place of a member's failed one. If the node cannot take it, the task is requeued.
func (c *Cluster) replace(ctx context.Context, s runner.Spec) {
	c.wait.Go(func() {
		pod, err := c.placedPod(ctx, s)
		if err == nil {
			err = c.ungateAndBind(ctx, s, pod, true)
		}
		if err == nil || ctx.Err() != nil { // A server that is shutting down reports nothing.
			return
		}
		c.o.Log.Warn("cannot replace a failed pod", "err", err)
		if kubeapi.HasStatus(err, http.StatusNotFound, http.StatusConflict) { // The new pod is gone too, and the next one gets the place.
			return
		}
		c.pods.Release(s.ID, &runner.Exit{Down: true, Lost: err.Error()})
	})
}

// resumeJob resumes a task's job if gpupool has suspended it.
func (c *Cluster) resumeJob(task work.TaskID) {
	o, is := c.evictor.TakeSuspended(task)
	if !is {
		return
	}
	c.wait.Go(func() {
		if err := c.evictor.Suspend(c.life, o.Path, o.SuspendField, false); err != nil {
			c.o.Log.Warn("cannot resume a preempted job yet; will retry", "job", o.Path, "err", err)
		}
	})
}

// markDisrupted keeps a pod's failure, which its node has caused, from counting against its Job.
func (c *Cluster) markDisrupted(p *corev1.Pod, why string) {
	c.wait.Go(func() { c.evictor.MarkDisrupted(c.life, p, why) })
}

// Recover implements site.Adopter.
func (c *Cluster) Recover(all []site.Adopted) { c.pods.Restore(all) }

// Intake implements site.Adopter.
func (c *Cluster) Intake(ctx context.Context, q site.Queue) { c.intake(q).Run(ctx, &c.wait) }

func (c *Cluster) intake(q site.Queue) *intake.Intake {
	return intake.New(intake.Parts{
		API: c.api, Nodes: c.nodes, Pods: c.pods, Binder: c.binder, Evictor: c.evictor, Owners: c.owners, Visits: c.visits,
		Exporters: c.exporters, UpdatePod: c.updatePod, Disown: c.disown, Log: c.o.Log, Namespace: c.o.Namespace, Installation: c.o.Installation,
		NewGPUs: c.o.NewGPUs, StartTimeout: c.o.StartTimeout, WithoutDRA: c.withoutDRA,
	}, q)
}
