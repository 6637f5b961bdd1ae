package intake

import (
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// After a pod is ungated, the intake reports its binding, its errors and the loss of its node to the engine.

// followBindings moves the leases of misplaced members to where their pods are.
func (in *Intake) followBindings(ctx context.Context) {
	all, pods := in.Pods.Misplaced()
	if len(all) == 0 {
		return
	}
	in.Pods.Rebind(in.q.Rebind(ctx, all))
	for _, p := range pods {
		if p.Spec.NodeName == "" && p.Status.NominatedNodeName != "" { // kube-scheduler would keep the node free for it
			in.Binder.Nominate(ctx, p, "")
		}
	}
}

// trimGang releases the GPUs of a gang's members that have ended, and those that a small pod was given because
// another pod of its gang is larger.
func (in *Intake) trimGang(ctx context.Context, k *podTask) {
	all := in.Pods.Trim(k.TaskPods)
	if len(all) > 0 {
		in.Pods.Rebind(in.q.Rebind(ctx, all))
	}
}

// reportStatus tells the engine which running tasks are in trouble, and which no longer are.
func (in *Intake) reportStatus(ctx context.Context) {
	troubled := in.Pods.StallReasons()
	var all []site.Status
	for task, s := range in.troubled { // order: the iterations are independent
		if _, still := troubled[task]; !still {
			all = append(all, site.Status{Task: task, Epoch: s.Epoch})
		}
	}
	for _, s := range troubled { // order: as above
		all = append(all, s)
	}
	in.troubled = troubled
	if len(all) > 0 {
		in.q.NoteStatus(ctx, all)
	}
}

// endStranded ends the members whose pods are terminating on unreachable nodes, which no kubelet will
// confirm. Without gpupool a Job replaces such a pod at once. With the podFailurePolicy that gpupool adds,
// it waits until the pod has failed, so the pod is marked as failed. Other controllers decide by
// themselves, and their pods are left alone.
func (in *Intake) endStranded(ctx context.Context) {
	pods := in.Pods.Stranded()
	for _, p := range pods {
		o, err := in.Owners.Of(ctx, p, time.Time{})
		switch {
		case err != nil:
		case o.IgnoresDisruptions || p.Annotations[podinfo.AnnotationAdopted] == "":
			err = in.Evictor.MarkFailed(ctx, p)
		default:
			in.Pods.Observe(p, true)
		}
		if err != nil {
			in.Log.Warn("cannot end a pod of an unreachable node yet", "pod", p.Namespace+"/"+p.Name, "err", err)
		}
	}
}
