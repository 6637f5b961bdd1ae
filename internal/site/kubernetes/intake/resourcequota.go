package intake

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A suspended job has no pods, so its namespace's ResourceQuota may have no room for them when it is placed. This file
// reads that room, and quotaqueue.go shares it out.

// roomState is the last listing of ResourceQuotas.
type roomState struct {
	byNamespace map[string]kubeapi.Room
	queues      map[string]*roomQueue // what the waiting tasks have made of it
	readAt      time.Time
	took        time.Duration
}

const (
	// listPause is how many times its own duration a periodic listing waits for the next.
	listPause = 20
	// quotaLag is how long a quota may still count the pods of a job that has been suspended.
	quotaLag = 10 * time.Second
)

// syncRooms reads the quotas and shares their room out, unless that has just been done.
func (in *Intake) syncRooms(ctx context.Context) {
	if in.refreshRooms(ctx) {
		in.syncQuotaQueues(ctx)
	}
}

// refreshRooms reports whether it has read the quotas again.
func (in *Intake) refreshRooms(ctx context.Context) bool {
	began := time.Now()
	if began.Sub(in.rooms.readAt) < min(max(time.Second, listPause*in.rooms.took), resyncEvery) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, resyncEvery)
	defer cancel()
	rooms, err := in.API.ListRooms(ctx, "")
	in.noteListing("resourcequotas", "jobs may be placed whose pods a quota refuses", err)
	if err != nil { // The last listing is better than none.
		rooms = in.rooms.byNamespace
	}
	in.rooms = roomState{byNamespace: rooms, readAt: began, took: time.Since(began)}
	return true
}

// lessResumed subtracts the pods that resumed jobs have yet to create.
func (in *Intake) lessResumed(room kubeapi.Room, namespace string) kubeapi.Room {
	for _, job := range in.resumedJobs() {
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

// fitsQuotaOnlyInPart reports whether a held task's first pod would fit by itself.
func (in *Intake) fitsQuotaOnlyInPart(task *podTask, pods []*corev1.Pod) bool {
	if task.obstacle == "" {
		return false
	}
	room := in.rooms.byNamespace[pods[0].Namespace]
	_, ofOne := room.After(pods[:1])
	_, ofAll := room.After(pods)
	return ofOne == "" && ofAll != ""
}
