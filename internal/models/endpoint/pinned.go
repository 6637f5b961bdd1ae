package endpoint

import (
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// whyShutOut explains that pinned models or jobs leave a model no room on any GPU that it can get, or returns "". It
// names only the models that the tenant may use.
func (e *Endpoint) whyShutOut(m *resolve.Model, tenant string) string {
	if e.Autoscaled || e.control.AwaitsHandover(m.EngineName()) {
		return ""
	}
	if why := e.whyNoRoomBesideJobs(m); why != "" {
		return why
	}
	switch shutOut := e.control.WhyShutOut(m.EngineName()); {
	case shutOut.Pinned == nil:
		return ""
	case shutOut.ByJobs:
		return "a job is in the way (gpupool ps), and until that ends " + e.describePins(shutOut.Pinned, tenant)
	default:
		return e.describePins(shutOut.Pinned, tenant)
	}
}

func (e *Endpoint) describePins(pinned []string, tenant string) string {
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

// refuseShutOut refuses the requests that pinned models would keep waiting for ever, unless their model has a wait
// timeout. It runs every watchInterval.
func (e *Endpoint) refuseShutOut() {
	type caller struct{ model, tenant string }
	reasons := map[caller]string{}
	for _, t := range e.tickets { // map order is irrelevant: the iterations are independent
		if t.worker != nil || t.Model.WaitTimeout != "" {
			continue
		}
		who := caller{t.Model.Name, t.arrival.Tenant}
		why, known := reasons[who]
		if !known && (e.control.WasAsked(t.Model.Scheduling.Class.Name) || e.control.WhyShutOut(t.Model.EngineName()).Final) {
			why = e.whyShutOut(t.Model, who.tenant)
		}
		reasons[who] = why
		if why != "" {
			t.refuse(&work.Error{Code: work.CodeQueueFull, Msg: "model " + t.Model.Name + " cannot be served: " + why, Retry: time.Minute})
		}
	}
}
