package podinfo

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	helpers "k8s.io/component-helpers/resource"

	"github.com/gpupool/gpupool/internal/core/work"
)

// HasClaimTemplate reports whether a pod refers to a ResourceClaimTemplate. Only claims from templates belong to a
// single pod, so gpupool allocates only those.
func HasClaimTemplate(p *corev1.Pod) bool {
	return slices.ContainsFunc(p.Spec.ResourceClaims, func(k corev1.PodResourceClaim) bool { return k.ResourceClaimTemplateName != nil })
}

// ClaimedGPUs counts the GPUs of a pod's ResourceClaims.
type ClaimedGPUs struct {
	GPUs                 GPUCounts // an upper bound
	KubeSchedulerChooses bool      // only kube-scheduler can choose the devices
	Err                  error     // why a claim or a template cannot be read
}

// WithGPUs returns a pod whose first container has these additional limits. It does not change p.
func WithGPUs(p *corev1.Pod, extra GPUCounts) *corev1.Pod {
	if len(extra) == 0 {
		return p
	}
	p = p.DeepCopy()
	r := &p.Spec.Containers[0].Resources
	r.Limits = extra.AddedTo(r.Limits)
	return p
}

// WithoutGPUs undoes WithGPUs.
func WithoutGPUs(p *corev1.Pod, extra GPUCounts) *corev1.Pod {
	if len(extra) == 0 {
		return p
	}
	p = p.DeepCopy()
	limits := p.Spec.Containers[0].Resources.Limits
	for r, n := range extra { // map order is irrelevant: the iterations are independent
		q := limits[r]
		q.Set(q.Value() - int64(n))
		limits[r] = q
		if q.IsZero() {
			delete(limits, r)
		}
	}
	return p
}

// RequiredNodeAffinity returns the terms that a pod's node must match, or nil.
func RequiredNodeAffinity(p *corev1.Pod) *corev1.NodeSelector {
	if a := p.Spec.Affinity; a != nil && a.NodeAffinity != nil {
		return a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	}
	return nil
}

// DependsOnOtherPods reports whether a pod has a required pod affinity or anti-affinity, or a hard
// topology spread constraint.
func DependsOnOtherPods(p *corev1.Pod) bool {
	a := p.Spec.Affinity
	return a != nil && a.PodAffinity != nil && len(a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution) > 0 ||
		a != nil && a.PodAntiAffinity != nil && len(a.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution) > 0 ||
		slices.ContainsFunc(p.Spec.TopologySpreadConstraints, func(x corev1.TopologySpreadConstraint) bool {
			return x.WhenUnsatisfiable == corev1.DoNotSchedule
		})
}

// MayPreempt reports whether a pod's preemptionPolicy allows it to preempt others.
func MayPreempt(p *corev1.Pod) bool {
	return p.Spec.PreemptionPolicy == nil || *p.Spec.PreemptionPolicy != corev1.PreemptNever
}

// HasSimpleConstraints reports whether inventory.CheckFit covers all of kube-scheduler's filters that apply to a pod.
func HasSimpleConstraints(p *corev1.Pod) bool {
	return !DependsOnOtherPods(p) && OtherRequests(p) == nil && len(p.Spec.Volumes)+len(p.Spec.ResourceClaims) == 0 && usesKubeScheduler(p)
}

// Quantities converts the CPU and memory of a request.
func Quantities(cpuMilli, memMiB int64) corev1.ResourceList {
	out := corev1.ResourceList{}
	if cpuMilli > 0 {
		out[corev1.ResourceCPU] = *resource.NewMilliQuantity(cpuMilli, resource.DecimalSI)
	}
	if memMiB > 0 {
		out[corev1.ResourceMemory] = *resource.NewQuantity(memMiB<<20, resource.BinarySI)
	}
	return out
}

// PriorityOf is the value of a pod's PriorityClass, or 0.
func PriorityOf(p *corev1.Pod) int32 { return *cmp.Or(p.Spec.Priority, new(int32)) }

// GPUCounts holds quantities of GPU resources.
type GPUCounts map[corev1.ResourceName]int

// IsGPU reports whether a resource is GPUs, their replicas or MIG instances.
func IsGPU(r corev1.ResourceName) bool {
	return r == ResourceGPU || r == ResourceSharedGPU || strings.HasPrefix(string(r), ResourceMIG)
}

// GPUsIn returns the GPU resources of a list. Most pods have none, and get nil.
func GPUsIn(list corev1.ResourceList) (out GPUCounts) {
	for r := range list { // map order is irrelevant: the iterations are independent
		if n := Amount(list, r); n > 0 && IsGPU(r) {
			if out == nil {
				out = GPUCounts{}
			}
			out[r] = n
		}
	}
	return out
}

// GPUsOf returns the GPUs that a pod requests, counted as kube-scheduler does, with init
// containers.
func GPUsOf(p *corev1.Pod) GPUCounts {
	return GPUsIn(helpers.AggregateContainerLimits(p, helpers.PodResourcesOptions{}))
}

// Only returns the single resource and its count, or zero values if there are none or several.
func (a GPUCounts) Only() (r corev1.ResourceName, n int) {
	if len(a) == 1 {
		// The loop only assigns the single entry to r and n.
		for r, n = range a { // map order is irrelevant: there is one
		}
	}
	return r, n
}

// Amount returns the quantity of a resource in a list, capped at work.MaxGPUsPerMember.
func Amount(list corev1.ResourceList, r corev1.ResourceName) int {
	q := list[r]
	return int(min(q.Value(), work.MaxGPUsPerMember))
}

// ResourceOf returns the resource name of a MIG profile: 1g.10gb+me is nvidia.com/mig-1g.10gb.me.
func ResourceOf(profile string) corev1.ResourceName {
	return corev1.ResourceName(ResourceMIG + strings.ReplaceAll(profile, "+", "."))
}

// ProfileOf returns the MIG profile of a resource name, or "".
func ProfileOf(r corev1.ResourceName) string {
	name, ok := strings.CutPrefix(string(r), ResourceMIG)
	if !ok {
		return ""
	}
	size, attr, hasAttr := strings.Cut(name, "gb.")
	if hasAttr {
		return size + "gb+" + attr
	}
	return name
}

// ParseCount reads a number from a label, or returns 0.
func ParseCount(label string) int64 {
	n, _ := strconv.ParseInt(label, 10, 64) // 0 means unknown.
	return n
}

// RequestKey is equal for pods that request the same GPUs. It contains no space.
func RequestKey(p *corev1.Pod) string {
	var out []string
	a := GPUsOf(p)
	for _, r := range slices.Sorted(maps.Keys(a)) {
		// "PROFILE:COUNT" for a MIG resource, and otherwise "COUNT".
		prefix := ProfileOf(r)
		if prefix != "" {
			prefix += ":"
		}
		out = append(out, prefix+strconv.Itoa(a[r]))
	}
	if fraction := p.Annotations[AnnotationGPUs]; fraction != "" {
		out = append(out, strings.ReplaceAll(fraction, " ", ""))
	}
	return strings.Join(out, ",")
}

// EscapeVariables keeps the kubelet from expanding $(NAME) in a command or a variable.
func EscapeVariables(text string) string { return strings.ReplaceAll(text, "$", "$$") }

// AffinityTo restricts a pod to one node. Unlike with nodeName, kube-scheduler still checks CPU,
// memory and volumes.
func AffinityTo(name string) *corev1.Affinity {
	return &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{RequiredDuringSchedulingIgnoredDuringExecution: &corev1.NodeSelector{
		NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchFields: []corev1.NodeSelectorRequirement{
			{Key: "metadata.name", Operator: corev1.NodeSelectorOpIn, Values: []string{name}},
		}}},
	}}}
}

// AddedTo returns a copy of a resource list with these GPUs added.
func (a GPUCounts) AddedTo(others corev1.ResourceList) corev1.ResourceList {
	out := corev1.ResourceList{}
	maps.Copy(out, others)
	for r, n := range a { // map order is irrelevant: the iterations are independent
		out[r] = *resource.NewQuantity(int64(n+Amount(others, r)), resource.DecimalSI)
	}
	return out
}
