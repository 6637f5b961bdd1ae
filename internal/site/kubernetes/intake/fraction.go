package intake

import (
	"context"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/webhook"
)

// recreatePodForFreeDevice evicts a gated fractional-GPU pod that waits for one device size while another sufficient
// size is free. Only admission can change a pod's resources, so the pod must be recreated to request the free device.
// At most one pod is evicted per call, because only one device may be free.
func (in *Intake) recreatePodForFreeDevice(ctx context.Context, queued []queuedGang) {
	for _, gang := range queued {
		p := gang.pods[0]
		// Consider only single pods that accept any sufficient size, and whose recreation does not count as a failure.
		if len(gang.pods) > 1 || !gang.group.Replaceable || p.Annotations[webhook.AnnotationAnySize] == "" {
			continue
		}

		// The annotations that are published for the admission webhook list the free devices, so this is the device
		// that the webhook would give a recreated pod.
		device, free := webhook.DeviceFor(p, in.publishedAnnotations)
		otherSizeIsFree := free && podinfo.GPUsOf(p)[device] == 0
		rejected := gang.task == 0 // The scheduler did not accept the submission.
		if otherSizeIsFree && (rejected || in.q.NeedsCapacity(gang.task)) {
			in.recordEvent(p, "is recreated, so that it can use a free "+string(device))
			if job := in.jobs.of(gang.group.UID).suspended; job != nil && job.isProbed {
				in.dropStandIns(job) // It is probed again.
				return
			}
			if standin.Is(p) {
				in.resumeOwnerOf(ctx, p)
				return
			}
			in.Evictor.Evict(ctx, p, 0) //nolint:errcheck // the next resync tries again
			return
		}
	}
}
