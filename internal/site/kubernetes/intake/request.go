package intake

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// Every GPU pod becomes a member of a task. The task's request specifies the GPUs and the eligible nodes. Where gpupool
// cannot express those, the request is for quota only: the pod is ungated once its tenant's limit allows, and
// kube-scheduler chooses its node and its devices. Only such a request sets QuotaOnlyMilli, in thousandths of a GPU.

// taskSpecFor builds the task spec for a gang of size members. pods are those that exist so far.
func (in *Intake) taskSpecFor(ctx context.Context, name string, w workload.Workload, size int, pods ...*corev1.Pod) (s work.Spec, err error) {
	p := mostUrgent(pods)
	annotation := func(key string) (value string) { // The first value on any of the gang's pods or templates.
		for _, x := range pods {
			value = cmp.Or(value, x.Annotations[key])
		}
		for _, r := range w.Gang.Roles {
			value = cmp.Or(value, r.Template.Annotations[key])
		}
		return value
	}

	s = work.Spec{
		Name:            w.Name,
		Command:         []string{w.Name},
		AdoptedWorkload: name,
		BatchPods:       new(w.IsBatch(p)),
		Tenant:          p.Namespace,
		Pool:            annotation(podinfo.AnnotationPool),
		Class:           work.Class(annotation(podinfo.AnnotationClass)),
		TTL:             -1, // The task may wait in the queue indefinitely.
		InferredGang:    size > 1 && w.Gang.Inferred(),
	}
	if s.Request, err = in.gangRequest(w.Gang, size, pods); err != nil {
		return s, err
	}

	if w.IsNotebook() && s.Class == "" {
		s.Class = work.Interactive
	}
	s.OnIdle = work.IdleAction(annotation(podinfo.AnnotationOnIdle))
	s.Image = podinfo.MainContainer(p).Image
	if s.Request.QuotaOnlyMilli > 0 && p.Spec.NodeName == "" { // A quota-only task may have no GPUs on which to measure idleness.
		s.OnIdle = ""
	}

	var isKueues bool
	s.SubPriority, isKueues = in.subPriorityOf(ctx, w, p) // It orders the tasks that have the same s.Priority.
	if s.Preempts = in.Nodes.RecordPriorityAndChoosePreemption(p); isKueues && s.Preempts == work.PreemptLower {
		s.Preempts = "" // As in Kueue, the queue's policy decides.
	}
	if !w.RecreatesPods() { // The limit of a job is counted over all its tasks; see clock.go.
		s.MaxRuntime, _ = workload.RunLimit(p.Labels) // warnOfPodsKueueKeys has reported the error.
	}
	s.NoPreempt = !w.RecreatesPods() || annotation(podinfo.AnnotationPreemptible) == "false"
	switch value := annotation(podinfo.AnnotationRequeue); value {
	case "":
	case "true", "false":
		s.Requeue = new(value == "true" && !s.NoPreempt) // Nothing would replace an evicted pod that has no controller.
	default:
		return s, work.Invalidf(`the annotation %s is %q: expected "true" or "false"`, podinfo.AnnotationRequeue, value)
	}
	s.Grace = podinfo.GracePeriod(p) // The queue caps it at allocation.max_grace.
	s.Priority, err = work.ParsePriority(annotation(podinfo.AnnotationPriority))
	return s, err
}

// mostUrgent returns the pod that represents a gang.
func mostUrgent(pods []*corev1.Pod) *corev1.Pod {
	return slices.MaxFunc(pods, func(a, b *corev1.Pod) int { return cmp.Compare(podinfo.PriorityOf(a), podinfo.PriorityOf(b)) })
}

// gangRequest returns the resource request of a gang. All members of a task share one request, so it is sized for the
// largest pod, including pods that exist only as templates so far. trimGang releases the surplus GPUs later.
func (in *Intake) gangRequest(g workload.Gang, size int, pods []*corev1.Pod) (work.Request, error) {
	pods = slices.Clone(pods)
	slices.SortStableFunc(pods, func(a, b *corev1.Pod) int {
		return podinfo.GPUsOf(b)[podinfo.ResourceGPU] - podinfo.GPUsOf(a)[podinfo.ResourceGPU]
	})
	r, err := in.requestFor(pods)
	r.Members = size
	if err != nil || len(pods) == size || r.QuotaOnlyMilli > 0 {
		return r, err
	}
	for _, role := range g.Roles {
		p := role.Pod()
		cpuMilli, memMiB := podinfo.MaxRequests([]*corev1.Pod{p})
		r.CPUMilli, r.MemMiB = max(r.CPUMilli, cpuMilli), max(r.MemMiB, memMiB)
		if r.GPUs > 0 {
			r.GPUs = max(r.GPUs, podinfo.GPUsOf(p)[podinfo.ResourceGPU])
		}
	}
	return r, nil
}

// requestFor returns the resource request for pods. pods[0] must request the most GPUs. A long list of eligible nodes
// is replaced by a named node set, which defineNodeSets must send to the scheduling engine.
func (in *Intake) requestFor(pods []*corev1.Pod) (work.Request, error) {
	nodes := inventory.Eligibility{All: true}
	quotaOnly := false
	usesClaims := false
	for _, p := range pods {
		_, claims := in.Pods.GatedPod(p.UID)
		quotaOnly = quotaOnly || claims.KubeSchedulerChooses
		usesClaims = usesClaims || len(claims.GPUs) > 0
		nodes = nodes.Intersect(in.Nodes.EligibleNodes(p, len(claims.GPUs) > 0))
	}

	r, placeable, err := in.Nodes.GPURequest(pods[0], nodes)
	if err != nil {
		return r, err
	}

	requested, _ := podinfo.GPUsOf(pods[0]).Only()
	// A pod must be pinned to its node if gpupool chooses its DRA devices, or if it gets a MIG instance under the name
	// nvidia.com/gpu. Pinning could violate inter-pod affinity or spread constraints, so such pods get quota only.
	mustPin := usesClaims && (r.IsFractional() || in.Nodes.ChoosesDevices()) ||
		r.IsFractional() && requested == podinfo.ResourceGPU // see podctl.Binder.MustPin
	quotaOnly = quotaOnly ||
		pods[0].Spec.NodeName != "" || // The pod already runs.
		len(pods) == 1 && in.Nodes.NodeForPreemption(pods[0]) != "" // It fits only if kube-scheduler preempts pods without GPUs.
	if !placeable || quotaOnly ||
		mustPin && slices.ContainsFunc(pods, podinfo.DependsOnOtherPods) {
		return work.Request{QuotaOnlyMilli: in.Nodes.QuotaFor(podinfo.GPUsOf(pods[0])), Members: len(pods)}, nil
	}

	r.Members = len(pods)
	r.Hosts = nodes.Names
	r.CPUMilli, r.MemMiB = podinfo.MaxRequests(pods)
	if len(nodes.Names) > maxInlineHosts {
		r.Hosts = nil
		r.NodeSet = fmt.Sprintf("%.8x", sha256.Sum256([]byte(nodes.Key)))
		in.nodeSets[r.NodeSet] = nodes.Names
	}
	return r, nil
}

// maxInlineHosts is the most nodes that a request lists itself. A list is stored with every task,
// and must be amended in each when a node joins.
const maxInlineHosts = 16

// defineNodeSets sends the node sets of the latest requests to the engine, before they are used.
func (in *Intake) defineNodeSets(ctx context.Context) error {
	if len(in.nodeSets) == 0 {
		return nil
	}
	sets := in.nodeSets
	in.nodeSets = map[string][]string{}
	return in.q.SetNodeSets(ctx, sets)
}

// refreshesPerResync is roughly how many tasks have their eligible nodes recomputed in one resync.
const refreshesPerResync = 500

// refreshRequest updates the request of a queued task after its pods were replaced, their volumes were bound, or nodes
// joined or left. The task keeps its queue position.
func (in *Intake) refreshRequest(ctx context.Context, g workload.Gang, task *podTask) {
	pods, ready := in.Pods.GatedPodsOf(task.TaskPods)
	// In a long queue, tasks take turns by ID. With 1,200 gated pods, for example, each is due at every third resync.
	due := (in.resyncCount+int(task.Task))%(1+in.Pods.CountGated()/refreshesPerResync) == 0
	if !ready {
		return
	}

	inputs := in.Nodes.RequestInputsOf(pods)
	dependsOnOtherPods := podinfo.DependsOnOtherPods(pods[0]) || podinfo.PriorityOf(pods[0]) > 0 // inputs does not track other pods.
	upToDate := inputs == task.requestInputs && !dependsOnOtherPods
	canWait := inputs.Pods == task.requestInputs.Pods && !due // A change of the task's own pods or volumes never waits.
	if upToDate || canWait {
		return
	}

	r, err := in.gangRequest(g, task.Members, pods)
	if err != nil {
		// The pods are then submitted again, which records the error on them.
		in.q.Cancel(ctx, task.Task) //nolint:errcheck // A later resync tries again.
		return
	}
	// Do not fall back to quota only while a device plugin restarts, because the node's devices may be back soon.
	if r.QuotaOnlyMilli > 0 && task.Request.QuotaOnlyMilli == 0 && in.Nodes.AnyAwaitsPlugin(pods[0]) {
		return
	}
	if in.defineNodeSets(ctx) != nil {
		return
	}
	// Send the request if it has changed, and remember its inputs only once the scheduling engine has it.
	if reflect.DeepEqual(r, task.Request) || in.q.Amend(ctx, task.Task, r) == nil { // Amend fails if the task has just started.
		task.requestInputs, task.Request = inputs, r
	}
}
