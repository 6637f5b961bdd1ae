package modeladvice

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/models/resolve"
)

// WhyNoNode explains that no present node could run a model, or returns "".
func (a *Adviser) WhyNoNode(m *resolve.Model) string {
	if !m.Scheduling.LacksHost() {
		return ""
	}
	r := m.Scheduling.Class.Request
	why := fmt.Sprintf("it needs %s, which no node of its pool has: change --gpus, or add such a node", r)
	if hosts := a.SelectedHosts(r); hosts != nil && len(hosts) == 0 {
		why = fmt.Sprintf("no GPU node matches its node selector %s: change that selector, or label a node", r.NodeSet)
	}
	if a.Server.Autoscaled {
		why += "; while it is in use, an autoscaler is asked for one"
	}
	return why
}
