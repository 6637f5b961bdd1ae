package intake

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"math"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// Cluster autoscalers add nodes for pods that are marked unschedulable, and ignore gated pods. So for each queued pod
// that waits only for GPUs, gpupool creates a placeholder pod and marks it unschedulable. No scheduler binds a
// placeholder, so it uses no resources and is harmless without an autoscaler. An autoscaler first fits placeholders on
// the free GPUs, and adds nodes for the rest.

// placeholdersPerResync limits the placeholders that one resync creates, because the intake cannot queue new pods
// while it makes these API calls.
const placeholdersPerResync = 32

// syncPlaceholders creates the placeholder pods that are needed, and deletes the others.
func (in *Intake) syncPlaceholders(ctx context.Context, queued []queuedGang) {
	want := in.wantedPlaceholders(queued)
	noneWanted := len(want) == 0
	if noneWanted && in.noPlaceholdersLeft { // An earlier call has deleted them all.
		return
	}

	have, err := in.API.ListPods(ctx, in.Namespace, podinfo.LabelPlaceholder+"="+in.Installation)
	for i := range have {
		p := &have[i]
		signalsAutoscaler := p.Spec.SchedulerName == podinfo.PlaceholderScheduler && podinfo.IsUnschedulable(p)
		if want[p.Name] != nil && signalsAutoscaler {
			delete(want, p.Name) // Keep it. What remains in want must be created.
		} else {
			err = cmp.Or(err, in.API.DeletePod(ctx, p, 0))
		}
	}

	if err != nil || in.Binder.IsBusy() { // While pods are being ungated, the head of the queue is about to change.
		want = nil // Create nothing in this resync.
	}
	created := 0
	for _, placeholder := range want { // map order is irrelevant: random, so that rejected ones do not hold up the others
		created++
		if created > placeholdersPerResync {
			break
		}
		p, e := in.API.CreatePod(ctx, placeholder)
		if e == nil {
			e = in.API.PatchPodStatus(ctx, p, kubeapi.MergePatch{"conditions": []corev1.PodCondition{{
				Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Reason: corev1.PodReasonUnschedulable,
				Message: "asks a cluster autoscaler for a node on behalf of a queued pod, and never runs",
			}}})
		}
		err = cmp.Or(err, e)
	}

	// Once all placeholders are deleted, later calls need not list them until one is wanted again.
	in.noPlaceholdersLeft = noneWanted && err == nil
	if err != nil {
		in.Log.Warn("cannot request more nodes from the cluster autoscaler", "err", err)
	}
}

// queuedGang is a set of gated pods that must start together.
type queuedGang struct {
	group  *group
	task   work.TaskID // 0 if the scheduler rejected the submission
	pods   []*corev1.Pod
	tenant string // "" is that of the pods' namespace
}

// queuedGangs lists the complete gangs that wait, oldest first, and then those that were rejected.
func (in *Intake) queuedGangs() (all []queuedGang) {
	for _, name := range slices.Sorted(maps.Keys(in.groups)) {
		g := in.groups[name]
		for _, task := range g.tasks {
			pods, _ := in.Pods.GatedPodsOf(task.TaskPods)
			hasAllPods := task.incompleteSince.IsZero()
			if task.Queued && hasAllPods && len(pods) > 0 {
				all = append(all, queuedGang{g, task.Task, pods, ""})
			}
		}
		if !g.rejectedAt.IsZero() { // Rejected pods have no task, so split them into gangs here.
			for pods := range slices.Chunk(g.unassigned, max(g.Gang.Size, 1)) {
				all = append(all, queuedGang{g, 0, pods, ""})
			}
		}
	}
	// Skip pods that were already running when their namespace became managed.
	all = slices.DeleteFunc(all, func(x queuedGang) bool { return x.pods[0].Spec.NodeName != "" })
	slices.SortStableFunc(all, func(a, b queuedGang) int {
		// Task IDs grow over time. Rejected gangs have ID 0, and sort last.
		return cmp.Compare(cmp.Or(a.task, math.MaxInt64), cmp.Or(b.task, math.MaxInt64))
	})
	return all
}

// WorkerUIDPrefix begins the UID of the pod that stands in for a queued model worker.
func WorkerUIDPrefix(id work.TaskID) string { return fmt.Sprint("worker-", id, "-") }

// queuedWorkers stands in a pod for each queued model worker, which has none until it is placed.
func (in *Intake) queuedWorkers() (all []queuedGang) {
	requests := in.q.QueuedWorkers()
	for _, id := range slices.Sorted(maps.Keys(requests)) {
		p := cmp.Or(in.WorkerTemplate, &corev1.Pod{}).DeepCopy()
		in.Nodes.Require(p, requests[id])
		// A placeholder cannot be changed, so it gets a new name when an instance type has proved too small.
		p.Namespace, p.UID = in.Namespace, types.UID(fmt.Sprintf("%s%.3x", WorkerUIDPrefix(id), sha256.Sum256([]byte(p.Spec.Affinity.String()))))
		all = append(all, queuedGang{&group{}, id, []*corev1.Pod{p}, work.ModelsTenant})
	}
	return all
}

// wantedPlaceholders returns the placeholder pods by name: for whole gangs within their tenants' quota limits, until
// MaxScaleUpGPUs is reached.
func (in *Intake) wantedPlaceholders(queued []queuedGang) map[string]*corev1.Pod {
	out := map[string]*corev1.Pod{}
	remainingMilli := in.MaxScaleUpGPUs * 1000 // Amounts are in thousandths of a GPU.
	requestedMilli := map[string]int{}         // by tenant and by team
	for _, gang := range queued {
		if remainingMilli <= 0 {
			break
		}

		pods := gang.pods
		gangMilli := 0
		// In a staggered gang, some pods are created only once others run. Copies of the first pod stand in for them.
		for gang.group.Gang.Staggered && len(pods) < min(gang.group.Gang.Size, in.MaxScaleUpGPUs) {
			clone := *pods[0]
			clone.UID += types.UID(fmt.Sprint("-", len(pods)))
			pods = append(slices.Clip(pods), &clone)
		}
		for _, p := range pods {
			gangMilli += in.Nodes.QuotaFor(podinfo.GPUsOf(p))
		}

		namespace := cmp.Or(gang.tenant, pods[0].Namespace)
		tenant, headroomMilli := in.q.Headroom(namespace)
		team, teamsMilli := in.q.TeamHeadroom(namespace)
		rejectedAsTooLarge := gang.task == 0 && gang.group.exceedsCluster
		// A gang gets placeholders only if it stays within its quota limits and more GPUs would help it. They
		// help if it was rejected as too large for the cluster, or if it is queued for lack of capacity.
		if requestedMilli[tenant]+gangMilli > headroomMilli || requestedMilli[team]+gangMilli > teamsMilli ||
			!rejectedAsTooLarge && !in.q.NeedsCapacity(gang.task) {
			continue
		}
		requestedMilli[tenant] += gangMilli
		requestedMilli[team] += gangMilli
		remainingMilli -= gangMilli
		for _, p := range pods {
			placeholder := in.Nodes.PlaceholderFor(p, in.Installation)
			out[placeholder.Name] = placeholder
		}
	}
	return out
}
