// Package podctl changes the pods of other controllers. It ungates them and directs them to their nodes and DRA
// devices, and it evicts them or suspends their jobs.
package podctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Binder ungates pods, and directs kube-scheduler to the node and the DRA devices (claims.go) that gpupool's scheduling
// engine chose. It never binds a pod itself, so kube-scheduler's filters always apply.
type Binder struct {
	api          *kubeapi.Client
	inventory    *inventory.Inventory
	installation string
	log          *slog.Logger

	slots chan struct{} // semaphore for concurrent Ungate calls
	busy  sync.Map      // UIDs of pods that are being ungated, or whose devices are being released

	reserved reservations
}

// NewBinder returns a binder for the pods of an installation.
func NewBinder(a *kubeapi.Client, nodes *inventory.Inventory, installation string, log *slog.Logger) *Binder {
	return &Binder{
		api: a, inventory: nodes, installation: installation, log: log, slots: make(chan struct{}, maxUngating),
		reserved: reservations{byGroup: map[string][]*corev1.Pod{}, passing: map[*corev1.Pod]string{}, mayHaveStray: true},
	}
}

// maxUngating bounds the pods that are ungated at once. Each takes several writes, and in a burst they would
// otherwise all time out half done.
const maxUngating = 32

// nominateWait is the timeout for setting nominatedNodeName. The pod starts even if that fails.
const nominateWait = 5 * time.Second

// IsBusy reports whether any pod is being ungated.
func (b *Binder) IsBusy() bool { return len(b.slots) > 0 }

// Steering is how a pod is directed to the node that the engine chose.
type Steering int

// The ways of steering, the weakest first.
const (
	AnyNode      Steering = iota // kube-scheduler chooses freely
	NominateNode                 // kube-scheduler tries that node first, and then all others
	PinNode                      // by a required node affinity; if the node turns out wrong, the pod must be evicted
)

// MustPin reports whether a pod must run on exactly its assigned node. That is so in three cases:
//
//   - It requests nvidia.com/gpu, and its annotation asks for an amount of GPU memory.
//   - It requests nvidia.com/gpu, and was given a MIG instance that the node offers under that name.
//   - It uses DRA claims, for which gpupool has chosen devices on that node.
func (b *Binder) MustPin(p *corev1.Pod, s runner.Spec) bool {
	if len(s.Devices) == 0 {
		return false
	}
	requested, _ := podinfo.GPUsOf(p).Only()
	// A device whose ID differs from its GPU's is a MIG instance. On another node, nvidia.com/gpu may mean a whole GPU.
	migOfferedAsGPU := requested == podinfo.ResourceGPU && inventory.GPUOf(s.Devices[0]) != s.Devices[0]
	if r, _ := work.ParseGPUs(p.Annotations[podinfo.AnnotationGPUs]); requested == podinfo.ResourceGPU && r.GPUMemMiB > 0 {
		return true // Another node's GPUs may be too small.
	}
	return migOfferedAsGPU || podinfo.HasClaimTemplate(p) && len(b.inventory.ChosenDevices(s)) > 0
}

// Ungate removes the scheduling gate of a member's pod, and steers the pod to its node. With reruns, the same write adds
// podinfo.LabelRerun.
func (b *Binder) Ungate(ctx context.Context, p *corev1.Pod, s runner.Spec, steering Steering, reruns bool) (*corev1.Pod, error) {
	select {
	case b.slots <- struct{}{}:
		defer func() { <-b.slots }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if podinfo.HasClaimTemplate(p) {
		if _, busy := b.busy.LoadOrStore(p.UID, true); busy {
			return nil, errors.New("its pod is releasing the devices of an earlier attempt")
		}
		defer b.busy.Delete(p.UID)
	}
	if err := b.AllocateClaims(ctx, p, s); err != nil {
		return nil, err
	}
	spec := b.ungatePatch(p)
	annotations := map[string]string{
		podinfo.AnnotationMemberID: b.installation + "/" + s.ID.String(),
		podinfo.AnnotationAdopted:  s.AdoptedWorkload,
	}
	if steering == PinNode {
		spec["affinity"] = narrowToNode(p.Spec.Affinity, s.Host)
		annotations[podinfo.AnnotationGPUNumbers] = inventory.NumbersOf(s.Devices)
	}
	metadata := kubeapi.MergePatch{"uid": p.UID, "annotations": annotations}
	if reruns {
		metadata["labels"] = kubeapi.MergePatch{podinfo.LabelRerun: "true"}
	}
	patch, err := json.Marshal(kubeapi.MergePatch{"metadata": metadata, "spec": spec})
	if err != nil {
		return nil, err
	}
	nominates := b.takeReservation(ctx, s.AdoptedWorkload, p, s.Host)
	nominates = b.passReservations(ctx, s.AdoptedWorkload, p, s.Host) || nominates
	if steering == NominateNode && !nominates {
		nominates = true
		b.Nominate(ctx, p, s.Host)
	}
	var updated corev1.Pod
	err = kubeapi.Retry(ctx, func() error {
		return b.api.Patch(types.StrategicMergePatchType).Namespace(p.Namespace).Resource("pods").Name(p.Name).Body(patch).Do(ctx).Into(&updated)
	})
	if err != nil {
		if nominates {
			b.Nominate(context.WithoutCancel(ctx), p, "")
		}
		return nil, fmt.Errorf("cannot ungate pod %s/%s: %w", p.Namespace, p.Name, err)
	}
	return &updated, nil
}

// Nominate sets or clears the node that kube-scheduler tries first, and keeps free for the pod. A failure is only
// logged, because gpupool moves the GPU allocation to whichever node the pod is bound to.
func (b *Binder) Nominate(ctx context.Context, p *corev1.Pod, node string) {
	ctx, done := context.WithTimeout(ctx, nominateWait)
	defer done()
	if err := b.api.PatchPodStatus(ctx, p, kubeapi.MergePatch{"nominatedNodeName": node}); err != nil {
		b.log.Debug("cannot nominate a node for a pod", "pod", podinfo.FullName(p), "err", err)
	}
}

// ungatePatch is the patch of a pod's spec that removes the scheduling gate.
func (b *Binder) ungatePatch(p *corev1.Pod) map[string]any {
	spec := map[string]any{"schedulingGates": []any{map[string]string{"$patch": "delete", "name": podinfo.Gate}}}
	if b.inventory.HasExtraTolerations() && podinfo.GPUsOf(p) != nil {
		spec["tolerations"] = b.inventory.WithTolerations(p.Spec.Tolerations)
	}
	return spec
}

// narrowToNode narrows a pod's affinity to one node. Kubernetes allows adding requirements to a gated pod, but not
// removing any.
func narrowToNode(a *corev1.Affinity, node string) *corev1.Affinity {
	pinned := podinfo.AffinityTo(node)
	if a == nil {
		return pinned
	}
	a = a.DeepCopy()
	required := pinned.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	switch n := a.NodeAffinity; {
	case n == nil:
		a.NodeAffinity = pinned.NodeAffinity
	case n.RequiredDuringSchedulingIgnoredDuringExecution == nil:
		n.RequiredDuringSchedulingIgnoredDuringExecution = required
	default:
		terms := n.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms
		for i := range terms {
			terms[i].MatchFields = slices.Concat(terms[i].MatchFields, required.NodeSelectorTerms[0].MatchFields)
		}
	}
	return a
}

// RemoveAllGates ungates all gated pods, and returns their number.
func (b *Binder) RemoveAllGates(ctx context.Context) (n int, err error) {
	for continueToken := "first"; continueToken != ""; { // "first" stands for the first page, which needs no token.
		var l corev1.PodList
		request := b.api.Get().Resource("pods").Param("labelSelector", podinfo.LabelManaged+"=true").Param("limit", "500")
		if continueToken != "first" {
			request.Param("continue", continueToken)
		}
		if err := request.Do(ctx).Into(&l); err != nil {
			return n, err
		}
		for i := range l.Items {
			if !podinfo.IsGated(&l.Items[i]) {
				continue
			}
			switch e := b.RemoveGate(ctx, &l.Items[i]); {
			case e == nil:
				n++
			case !apierrors.IsNotFound(e): // Keep the error, and continue with the other pods.
				err = e
			}
		}
		continueToken = l.Continue
	}
	return n, err
}

// RemoveGate ungates a pod, and leaves its placement to kube-scheduler.
func (b *Binder) RemoveGate(ctx context.Context, p *corev1.Pod) error {
	if err := b.ensureClaims(ctx, p, "", nil); err != nil {
		return err
	}
	return b.api.PatchPod(ctx, p, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{"uid": p.UID}, "spec": b.ungatePatch(p)})
}
