package events

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
)

// describeBinding describes whether kube-scheduler has bound a gang member's pod, and to which host.
func describeBinding(p work.Part) string {
	switch {
	case len(p.Slices) > 0:
		return fmt.Sprintf("holds its GPUs on host %d, where its pod is bound", p.Host)
	case p.Bound:
		return fmt.Sprintf("kube-scheduler has bound its pod to host %d", p.Host)
	}
	return "its pod is not bound yet: it counts against the quota, but holds no GPUs"
}
