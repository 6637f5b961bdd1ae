package endpoint

import (
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// whyShutOut explains that pinned models or jobs leave a model no room on any GPU that it can get, or returns "". It
// names only the models that the tenant may use.
func (e *Endpoint) whyShutOut(m *Model, tenant string) string {
	if e.Autoscaled {
		return ""
	}
	if why := e.whyNoRoomBesideJobs(m); why != "" {
		return why
	}
	pinned := e.Scheduler.ShutOutBy(m.engineName())
	if pinned == nil || e.mayGetWorker(m.Class) {
		return ""
	}
	var visible []string
	for _, name := range pinned {
		if x := e.models[name]; x != nil && x.AllowsTenant(tenant) {
			visible = append(visible, name)
		}
	}
	if visible == nil {
		return "pinned models leave it no GPU memory: ask an operator to unpin one, or to add GPUs"
	}
	first := e.models[visible[0]]
	return fmt.Sprintf("it has no GPU memory beside the pinned %s: unpin with gpupool models set %s %s, or add GPUs",
		strings.Join(visible, ", "), first.Name, first.UnpinFlags())
}

// mayGetWorker reports whether the pool has GPUs for another worker of a class, or soon will.
func (e *Endpoint) mayGetWorker(c Class) bool {
	shortage := e.control.Shortage(c.String())
	switch {
	case shortage.Refused: // The models' quota is used up.
		return false
	case len(shortage.Pending) > 0:
		return e.TasksWillMakeRoom == nil || e.TasksWillMakeRoom(shortage.Pending[0].ID)
	}
	return e.Sharing == nil || e.Sharing.HasSpareGPUs(c.Pool, c.Request)
}

// refuseShutOut refuses the requests that pinned models would keep waiting for ever, unless their model has a wait
// timeout. It runs every watchInterval.
func (e *Endpoint) refuseShutOut() {
	for _, t := range e.tickets { // map order is irrelevant: the iterations are independent
		shortage := e.control.Shortage(t.Model.Class.String())
		poolWasAsked := shortage.Refused || len(shortage.Pending) > 0
		if t.worker != nil || t.Model.WaitTimeout != "" || !poolWasAsked {
			continue
		}
		if why := e.whyShutOut(t.Model, t.arrival.Tenant); why != "" {
			t.refuse(&work.Error{Code: work.CodeQueueFull, Msg: "model " + t.Model.Name + " cannot be served: " + why, Retry: time.Minute})
		}
	}
}

// UnpinFlags returns the flags of gpupool models set with which the model no longer stays awake.
func (m *Model) UnpinFlags() string {
	var flags []string
	if m.Pinned {
		flags = append(flags, "--pinned=false")
	}
	if m.MinCopies > 0 {
		flags = append(flags, fmt.Sprint("--copies ", m.MaxCopies()))
	}
	return strings.Join(flags, " ")
}
