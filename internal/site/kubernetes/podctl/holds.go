package podctl

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

const (
	// holdAfterEviction outlasts the API server's check of the budget, and any difference between the replicas' clocks.
	holdAfterEviction = time.Minute
	holdInterval      = 5 * time.Second

	// Without this annotation, Karpenter would buy one node for a worker that is leaving, and another for its successor
	// (IsCurrentlyReschedulable in its pkg/utils/pdb).
	annotationDoNotDisrupt = "karpenter.sh/do-not-disrupt"
	// annotationOwnDoNotDisrupt says that no user has set that one, so it ends with the hold.
	annotationOwnDoNotDisrupt = "gpupool.dev/do-not-disrupt"
)

// Holds keeps model workers from being evicted until their models have moved.
//
// An autoscaler passes over a node whose pods a PodDisruptionBudget protects, so the workers' budget selects only those
// that are held. A worker is held while its node is being emptied. An eviction may come sooner than the news of that, so
// the admission webhook holds a worker too, and Holds releases it again.
type Holds struct {
	api        *kubeapi.Client
	isCordoned func(node string) bool
	log        *slog.Logger
	workers    sync.Map // live pods by UID
	wake       chan struct{}
}

// NewHolds returns a Holds that knows no workers.
func NewHolds(a *kubeapi.Client, isCordoned func(node string) bool, log *slog.Logger) *Holds {
	return &Holds{api: a, isCordoned: isCordoned, log: log, wake: make(chan struct{}, 1)}
}

// Observe records the latest state of a task's pod.
func (h *Holds) Observe(p *corev1.Pod, gone bool) {
	if gone || podinfo.IsTerminal(p) || !podinfo.IsWorker(p) {
		h.workers.Delete(p.UID)
	} else {
		h.workers.Store(p.UID, p)
	}
}

// NodeChanged has the workers of a cordoned node held at once, since its drain may be about to evict the server.
func (h *Holds) NodeChanged(name string) {
	if h.isCordoned(name) {
		select {
		case h.wake <- struct{}{}:
		default:
		}
	}
}

// Run holds and releases workers until ctx ends.
func (h *Holds) Run(ctx context.Context) {
	for ticks := time.Tick(holdInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		case <-h.wake:
		}
		for _, x := range h.workers.Range {
			p := x.(*corev1.Pod)
			if err := kubeapi.IgnoreStatus(h.sync(ctx, p), http.StatusNotFound, http.StatusConflict); err != nil && ctx.Err() == nil {
				h.log.Warn("cannot change whether a model worker may be evicted", "pod", p.Name, "err", err)
			}
		}
	}
}

func (h *Holds) sync(ctx context.Context, p *corev1.Pod) error {
	labels, annotations := kubeapi.MergePatch{}, kubeapi.MergePatch{}
	metadata := kubeapi.MergePatch{"labels": labels, "annotations": annotations}
	held, cordoned := p.Labels[podinfo.LabelHeld] != "", h.isCordoned(p.Spec.NodeName)
	evictedAt, _ := time.Parse(time.RFC3339, p.Annotations[podinfo.AnnotationHeldAt]) // It is zero if nobody has tried.
	switch {
	case cordoned && p.Annotations[annotationDoNotDisrupt] == "":
		labels[podinfo.LabelHeld], annotations[annotationDoNotDisrupt], annotations[annotationOwnDoNotDisrupt] = "true", "true", "true"
	case cordoned && !held:
		labels[podinfo.LabelHeld] = "true"
	case !cordoned && held && time.Since(evictedAt) > holdAfterEviction:
		metadata["resourceVersion"] = p.ResourceVersion // The webhook may just have renewed the hold.
		labels[podinfo.LabelHeld], annotations[podinfo.AnnotationHeldAt] = nil, nil
		if p.Annotations[annotationOwnDoNotDisrupt] != "" {
			annotations[annotationDoNotDisrupt], annotations[annotationOwnDoNotDisrupt] = nil, nil
		}
	default:
		return nil
	}
	return h.api.PatchPod(ctx, p, kubeapi.MergePatch{"metadata": metadata})
}
