package podctl

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// kube-scheduler keeps the requests of a nominated pod free on its node, also while that pod is gated. So a reservation is a
// gated placeholder for each pod of a gang, with its CPUs and memory. A held Job has no pod of its own to nominate.

const (
	labelReserves = "gpupool.dev/reserves" // its value is the installation
	labelShrunk   = "gpupool.dev/shrunk"
	reserveGate   = "gpupool.dev/reservation"
)

// reservations has the placeholders by the name of their gang's group.
type reservations struct {
	mu           sync.Mutex
	byGroup      map[string][]*corev1.Pod
	passing      map[*corev1.Pod]string // by their nodes: the placed pods for which placeholders have shrunk, until they are bound
	mayHaveStray bool                   // an earlier server, or a failed call, may have left placeholders that byGroup lacks
}

// HasReservation reports whether CPUs and memory are reserved for a group.
func (b *Binder) HasReservation(group string) bool {
	b.reserved.mu.Lock()
	defer b.reserved.mu.Unlock()
	return len(b.reserved.byGroup[group]) > 0
}

// Reserve keeps the CPUs and memory that come free on some nodes for a group's pods. It reports whether that is new.
func (b *Binder) Reserve(ctx context.Context, group string, pods []*corev1.Pod, nodes []string) bool {
	r := &b.reserved
	r.mu.Lock()
	defer r.mu.Unlock()
	var needs podinfo.HostRequests
	needs.CPUMilli, needs.MemoryBytes = podinfo.MaxRequests(pods)
	needs.MemoryBytes *= podinfo.MiB
	isWhole := func(p *corev1.Pod, node string) bool {
		return p.Status.NominatedNodeName == node && p.Labels[labelShrunk] == ""
	}
	isPassed := func(node string) bool { return slices.Contains(nodes, node) }
	if slices.EqualFunc(r.byGroup[group], nodes, isWhole) || slices.ContainsFunc(slices.Collect(maps.Values(r.passing)), isPassed) {
		return false
	}
	var made []*corev1.Pod
	for _, node := range nodes {
		p, err := b.nominateCopy(ctx, b.reservationFor(pods[0]), needs, node)
		if err != nil {
			b.log.Warn("cannot reserve CPUs and memory for a pod within its guarantee", "pod", podinfo.FullName(pods[0]), "err", err)
			break
		}
		made = append(made, p)
	}
	r.byGroup[group], r.mayHaveStray = made, true
	return len(made) > 0
}

func (b *Binder) reservationFor(pod *corev1.Pod) *corev1.Pod {
	p := b.inventory.PlaceholderFor(pod, b.installation)
	p.Labels = map[string]string{labelReserves: b.installation}
	p.Spec.SchedulerName, p.Spec.SchedulingGates = "", []corev1.PodSchedulingGate{{Name: reserveGate}}
	p.Spec.PriorityClassName = pod.Spec.PriorityClassName // A nomination binds only pods of at most its priority.
	return p
}

// nominateCopy creates a placeholder of a size for a node, and returns it as it was sent.
func (b *Binder) nominateCopy(ctx context.Context, template *corev1.Pod, size podinfo.HostRequests, node string) (*corev1.Pod, error) {
	p := template.DeepCopy()
	p.Name, p.UID = "gpupool-reserve-"+strings.ToLower(rand.Text()[:10]), ""
	limits := podinfo.WithSmallDefaults(podinfo.Quantities(size.CPUMilli, size.MemoryBytes/podinfo.MiB))
	p.Spec.Containers[0].Resources = corev1.ResourceRequirements{Limits: limits, Requests: limits}
	created, err := b.api.CreatePod(ctx, p)
	if err != nil {
		return nil, err
	}
	p.UID, p.Status.NominatedNodeName = created.UID, node
	return p, b.api.PatchPodStatus(ctx, created, kubeapi.MergePatch{"nominatedNodeName": node})
}

// passReservations lets a placed pod pass the reservations of other groups on its node, and reports whether it has nominated that
// pod. They are meant for pods without GPUs, and might keep it out for days. They shrink to what it leaves, until NoteBound.
func (b *Binder) passReservations(ctx context.Context, group string, p *corev1.Pod, node string) (isNominated bool) {
	r := &b.reserved
	r.mu.Lock()
	defer r.mu.Unlock()
	var left podinfo.HostRequests
	for _, other := range slices.Sorted(maps.Keys(r.byGroup)) {
		for i, placeholder := range r.byGroup[other] {
			if other == group || placeholder.Status.NominatedNodeName != node || podinfo.HostRequestsOf(p) == (podinfo.HostRequests{}) {
				continue
			}
			if !isNominated {
				isNominated, r.passing[p] = true, node
				b.Nominate(ctx, p, node)
				left = b.inventory.FreeBeside(node, slices.DeleteFunc(slices.Collect(maps.Keys(r.passing)), func(x *corev1.Pod) bool { return r.passing[x] != node }))
			}
			size := podinfo.HostRequestsOf(placeholder)
			size = podinfo.HostRequests{CPUMilli: min(size.CPUMilli, left.CPUMilli), MemoryBytes: min(size.MemoryBytes, left.MemoryBytes)}
			left = podinfo.HostRequests{CPUMilli: left.CPUMilli - size.CPUMilli, MemoryBytes: left.MemoryBytes - size.MemoryBytes}
			placeholder.Labels[labelShrunk] = "true"
			smaller, err := b.nominateCopy(ctx, placeholder, size, node)
			if err == nil {
				r.byGroup[other][i] = smaller
			}
			if b.api.DeletePod(ctx, placeholder, 0) != nil || err != nil {
				r.mayHaveStray = true
			}
		}
	}
	return isNominated
}

// NoteBound says that a pod which was given to Ungate is bound, or will not be.
func (b *Binder) NoteBound(p *corev1.Pod) {
	b.reserved.mu.Lock()
	defer b.reserved.mu.Unlock()
	maps.DeleteFunc(b.reserved.passing, func(x *corev1.Pod, _ string) bool { return x.UID == p.UID })
}

// KeepReservations ends those of all other groups.
func (b *Binder) KeepReservations(ctx context.Context, isKept func(group string) bool) {
	r := &b.reserved
	r.mu.Lock()
	before, isWanted := len(r.byGroup), map[string]bool{}
	maps.DeleteFunc(r.byGroup, func(group string, _ []*corev1.Pod) bool { return !isKept(group) })
	for _, placeholders := range r.byGroup { // map order is irrelevant: a set
		for _, p := range placeholders {
			isWanted[p.Name] = true
		}
	}
	mustList := r.mayHaveStray || len(r.byGroup) < before
	r.mayHaveStray = false
	r.mu.Unlock()
	if !mustList {
		return
	}
	all, err := b.api.ListPods(ctx, b.inventory.Namespace(), labelReserves+"="+b.installation)
	for i := range all {
		if !isWanted[all[i].Name] {
			err = errors.Join(err, b.api.DeletePod(ctx, &all[i], 0))
		}
	}
	if err != nil {
		b.noteStrayReservation()
	}
}

func (b *Binder) noteStrayReservation() {
	b.reserved.mu.Lock()
	defer b.reserved.mu.Unlock()
	b.reserved.mayHaveStray = true
}

// takeReservation hands what is reserved on a node over to a gated pod, and reports whether it has nominated that pod. In any
// other order, another pod could take it.
func (b *Binder) takeReservation(ctx context.Context, group string, p *corev1.Pod, node string) bool {
	r := &b.reserved
	r.mu.Lock()
	placeholders := r.byGroup[group]
	if len(placeholders) == 0 {
		r.mu.Unlock()
		return false
	}
	i := max(slices.IndexFunc(placeholders, func(x *corev1.Pod) bool { return x.Status.NominatedNodeName == node }), 0)
	placeholder := placeholders[i]
	r.byGroup[group] = slices.Delete(slices.Clone(placeholders), i, i+1)
	r.mu.Unlock()
	b.Nominate(ctx, p, node)
	if b.api.DeletePod(ctx, placeholder, 0) != nil {
		b.noteStrayReservation()
	}
	return true
}
