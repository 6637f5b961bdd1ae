package intake

import (
	"context"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/webhook"
)

// resizeFraction has a gated pod recreated that waits for one size of device while another that would hold it is free.
// Only admission can change a pod's resources. It takes one pod at a time, because only one device may be free.
func (in *Intake) resizeFraction(ctx context.Context, queued []queuedGang) {
	for _, x := range queued {
		p := x.pods[0]
		if len(x.pods) > 1 || !x.group.Replaceable || p.Annotations[webhook.AnnotationAnySize] == "" {
			continue
		}
		if device, free := webhook.DeviceFor(p, in.annotations); free && podinfo.GPUsOf(p)[device] == 0 && (x.task == 0 || in.q.Lacks(x.task)) {
			in.recordEvent(p, "is recreated, so that it can use a free "+string(device))
			in.Evictor.Evict(ctx, p, 0) //nolint:errcheck // the next resync tries again
			return
		}
	}
}
