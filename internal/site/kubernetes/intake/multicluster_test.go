package intake

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestTenantsTakeTurnsAtANeighbour(t *testing.T) {
	in := &Intake{groups: map[string]*group{}, lastTurn: map[turn]time.Time{}}
	for i, tenant := range []string{"sweep", "sweep", "sweep", "other", "other"} {
		task := &podTask{TaskPods: &members.TaskPods{Adopted: site.Adopted{Task: work.TaskID(i + 1), Tenant: tenant, Queued: true}}}
		job := workload.Workload{Path: fmt.Sprint("/apis/batch/v1/namespaces/", tenant, "/jobs/", i), SuspendField: []string{"spec", "suspend"}}
		in.groups[job.Path] = &group{Workload: job, tasks: []*podTask{task}}
	}
	east := multicluster.Neighbour{Name: "east", SourceNamespaces: []string{"sweep", "other"}}
	var order []work.TaskID
	for next := in.nextFor(east); next != nil; next = in.nextFor(east) {
		order = append(order, next.Task)
		next.Held, in.lastTurn[turn{"east", next.Tenant}] = true, time.Unix(int64(len(order)), 0)
	}
	unittest.Equal(t, "order", order, []work.TaskID{1, 4, 2, 5, 3})
}
