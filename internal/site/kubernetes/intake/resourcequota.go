package intake

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A suspended job has no pods, so its namespace's ResourceQuota may have no room for them when it is placed. Its tasks
// are therefore held while that is so.

// roomState is the last listing of ResourceQuotas.
type roomState struct {
	byNamespace map[string]kubeapi.Room
	readAt      time.Time
	took        time.Duration
}

const (
	// listPause is how many times its own duration a periodic listing waits for the next.
	listPause = 20
	// quotaLag is how long a quota may still count the pods of a job that has been suspended.
	quotaLag = 10 * time.Second
)

// refreshRooms reports whether it has read the quotas again.
func (in *Intake) refreshRooms(ctx context.Context) bool {
	began := time.Now()
	if began.Sub(in.rooms.readAt) < min(max(time.Second, listPause*in.rooms.took), resyncEvery) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, resyncEvery)
	defer cancel()
	rooms, err := in.API.ListRooms(ctx, "")
	if err != nil { // The RBAC rules of an older release refuse it, and then no quota is known.
		rooms = in.rooms.byNamespace
	}
	in.rooms = roomState{byNamespace: rooms, readAt: began, took: time.Since(began)}
	return true
}

// lessResumed subtracts the pods that resumed jobs have yet to create.
func (in *Intake) lessResumed(room kubeapi.Room, namespace string) kubeapi.Room {
	for _, job := range in.resumed { // map order is irrelevant: a sum
		if job.Ref.Namespace == namespace {
			room, _ = room.After(job.standIns[min(job.arrived, len(job.standIns)):])
		}
	}
	return room
}

// shortageNow says why a namespace's quotas would refuse some pods, or returns "". If they cannot be read, the pods are tried.
func (in *Intake) shortageNow(ctx context.Context, namespace string, pods []*corev1.Pod) string {
	if len(in.rooms.byNamespace[namespace]) == 0 && !in.rooms.readAt.IsZero() {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, resumeWait)
	defer cancel()
	rooms, _ := in.API.ListRooms(ctx, namespace)
	_, shortage := in.lessResumed(rooms[namespace], namespace).After(pods)
	return shortage
}

// missingPodsOf returns copies of a group's pod for those that its gang lacks.
func (in *Intake) missingPodsOf(g *group) []*corev1.Pod {
	pods, size := in.gatedPodsOf(g), g.Gang.Size
	if g.Gang.DesiredPods != workload.DesiredPodsUnknown {
		size = min(size, g.Gang.DesiredPods)
	}
	if len(pods) == 0 || len(pods) >= size {
		return nil
	}
	return slices.Repeat(pods[len(pods)-1:], min(size-len(pods), work.MaxMembers))
}

// lacksQuotaForGang reports whether a quota keeps the rest of a gang's pods from being created.
func (in *Intake) lacksQuotaForGang(g *group) bool {
	_, shortage := in.rooms.byNamespace[g.Ref.Namespace].After(in.missingPodsOf(g))
	return shortage != ""
}

// syncQuotaHolds holds and releases the tasks of suspended jobs. One round releases only as many as fit together, since all
// of them may be placed at once.
func (in *Intake) syncQuotaHolds(ctx context.Context) {
	type rank struct {
		priority, class int
		task            work.TaskID
	}
	ranks := map[*waitingJob]rank{}
	for _, job := range in.suspended { // map order is irrelevant: sorted below
		p := job.standIns[0]
		r := rank{map[string]int{"high": -1, "low": 1}[p.Annotations[podinfo.AnnotationPriority]], -int(podinfo.PriorityOf(p)), math.MaxInt64}
		if g := in.groups[in.groupOf[p.UID]]; g != nil && len(g.tasks) > 0 {
			r.task = g.tasks[0].Task
		}
		ranks[job] = r
	}
	rooms := map[string]kubeapi.Room{}
	for _, job := range slices.SortedFunc(maps.Keys(ranks), func(a, b *waitingJob) int {
		x, y := ranks[a], ranks[b]
		return cmp.Or(x.priority-y.priority, x.class-y.class, cmp.Compare(x.task, y.task), a.standIns[0].CreationTimestamp.Compare(b.standIns[0].CreationTimestamp.Time))
	}) {
		namespace := job.Ref.Namespace
		if _, isKnown := rooms[namespace]; !isKnown {
			rooms[namespace] = in.lessResumed(in.rooms.byNamespace[namespace], namespace)
		}
		if groups := in.groupsOf(job.standIns); slices.ContainsFunc(groups, in.hasWholeGang) {
			rooms[namespace] = in.holdOrRelease(ctx, job, groups, rooms[namespace])
		} else if len(groups) > 0 {
			rooms[namespace] = in.resumeIfGangFits(ctx, job, groups, rooms[namespace])
		}
	}
}

// holdOrRelease returns the room that is left beside the tasks that it has released.
func (in *Intake) holdOrRelease(ctx context.Context, job *waitingJob, groups []*group, shared kubeapi.Room) kubeapi.Room {
	// A job creates the pods of all its tasks together.
	own := in.lessResumed(in.rooms.byNamespace[job.Ref.Namespace], job.Ref.Namespace)
	for _, g := range groups {
		for _, task := range g.tasks {
			pods, enough := in.Pods.GatedPodsOf(task.TaskPods)
			if !enough || !task.Queued {
				continue
			}
			rest, shortage := own.After(pods)
			if shortage == "" {
				own = rest
			}
			if task.quotaShortage == "" {
				mayHold := !task.Held && time.Since(job.suspendedAt) > quotaLag // Its user's own hold must outlast ours.
				if shortage != "" && mayHold && in.q.Hold(ctx, task.Task, true /* hold */) == nil {
					task.quotaShortage, task.explainedAt = shortage, time.Time{}
				}
				continue
			}
			if rest, beside := shared.After(pods); shortage+beside == "" && in.q.Hold(ctx, task.Task, false /* hold */) == nil {
				task.quotaShortage, task.explainedAt, shared = "", time.Time{}, rest
			}
		}
	}
	return shared
}

// resumeIfGangFits lets a job try again whose gang the quota has cut short. It returns the room that is left.
func (in *Intake) resumeIfGangFits(ctx context.Context, job *waitingJob, groups []*group, room kubeapi.Room) kubeapi.Room {
	pods := slices.Clone(job.standIns)
	for _, g := range groups {
		pods = append(pods, in.missingPodsOf(g)...)
	}
	rest, shortage := room.After(pods)
	if shortage != "" {
		in.warn(job.Ref, "is not queued until its whole gang can be created: "+shortage)
		return room
	}
	if time.Since(job.suspendedAt) < resumeWait || in.resume(ctx, job) != nil {
		return room
	}
	job.standIns = pods // These are to come.
	return rest
}

// fitsQuotaOnlyInPart reports whether a held task's first pod would fit by itself.
func (in *Intake) fitsQuotaOnlyInPart(task *podTask, pods []*corev1.Pod) bool {
	if task.quotaShortage == "" {
		return false
	}
	room := in.rooms.byNamespace[pods[0].Namespace]
	_, ofOne := room.After(pods[:1])
	_, ofAll := room.After(pods)
	return ofOne == "" && ofAll != ""
}
