package workload

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/component-helpers/resource"
)

// DesiredPodsUnknown is the value of Gang.DesiredPods for an owner without a replica count.
const DesiredPodsUnknown = -1

// AnnotationGang on a pod overrides the gang size that is derived from its owner.
const AnnotationGang = "gpupool.dev/gang"

// Gang describes the GPU pods of a workload that must start together. It is computed for one pod at a time, from the
// pod's owner (its controller). Pods of one workload belong together if they have the same Unit and Name.
//
// For example, a PyTorchJob with a master and three workers, all on whole GPUs, has one gang with two Roles, and Size
// and DesiredPods are 4. If its elastic policy allows a single worker, Size is 2 and Elastic is set. Either way the
// gang is Essential, because it is the whole job. In a LeaderWorkerSet, each group is a Unit. Its gang is not
// Essential, because the other groups can run without it, and it is Staggered, because the workers are created after
// their leader.
type Gang struct {
	Unit        string // the part of the workload that runs at one time, such as a group or a stage; "" = all of it
	Name        string // unique within the unit; Unit and Name contain no spaces
	Size        int    // pods that start together; 0 if SizeUnknown is set
	DesiredPods int    // pods that the owner wants now under this Name, or DesiredPodsUnknown

	Essential          bool // the workload cannot run without this gang, so preemption suspends the workload
	Elastic            bool // Size is a minimum, and further pods are scheduled one by one
	SizeFromAnnotation bool // Size is from AnnotationGang, and further pods form further gangs
	Staggered          bool // some of its pods are created only once others run
	SizeUnknown        bool // pods that are created together form the gang
	MaybeIndependent   bool // the owner is a plain Job, whose pods may not need each other
	CountsSucceeded    bool // a pod that has succeeded still counts as one of DesiredPods
	NeedsOtherGang     bool // another gang of the same Unit must run at the same time

	Roles []Role // its pod templates, if the owner has several
	Role  string // the role of the pod for which this Gang was computed
}

// Role is one pod template of a workload.
type Role struct {
	Name                 string
	MinPods, DesiredPods int
	Stage                int // roles of a later stage start once those of an earlier one have finished
	Template             *corev1.PodTemplateSpec
}

func singlePodGang() Gang { return Gang{Size: 1, DesiredPods: DesiredPodsUnknown} }

// Pod returns a pod of the role with its requests filled in. The API server defaults requests to limits in pods,
// but not in templates.
func (r Role) Pod() *corev1.Pod {
	p := &corev1.Pod{ObjectMeta: r.Template.ObjectMeta, Spec: *r.Template.Spec.DeepCopy()}
	for _, all := range [][]corev1.Container{p.Spec.InitContainers, p.Spec.Containers} {
		for i := range all {
			requests := corev1.ResourceList{}
			maps.Copy(requests, all[i].Resources.Limits)
			maps.Copy(requests, all[i].Resources.Requests)
			all[i].Resources.Requests = requests
		}
	}
	return p
}

// devices describes the GPUs of a role. kind identifies any MIG resources, claims or fraction, and is "" for whole
// GPUs. count is the nvidia.com/gpu limit. All members of a gang share one request, so roles can form a gang only if
// their kinds are equal.
func (r Role) devices() (kind string, count int64, usesGPUs bool) {
	limits := resource.AggregateContainerLimits(&corev1.Pod{Spec: r.Template.Spec}, resource.PodResourcesOptions{})
	var parts []string
	for name, q := range limits { // map order is irrelevant: sorted below
		switch {
		case q.IsZero():
		case name == podinfo.ResourceGPU:
			count = q.Value()
		case strings.HasPrefix(string(name), "nvidia.com/"):
			parts = append(parts, fmt.Sprint(name, "=", q.Value()))
		}
	}
	for _, c := range r.Template.Spec.ResourceClaims {
		for _, name := range []*string{c.ResourceClaimName, c.ResourceClaimTemplateName} {
			if name != nil {
				parts = append(parts, *name)
			}
		}
	}
	if fraction := r.Template.Annotations[podinfo.AnnotationGPUs]; fraction != "" && count > 0 {
		parts = append(parts, strings.ReplaceAll(fraction, " ", ""))
	}
	slices.Sort(parts)
	return strings.Join(parts, "+"), count, count > 0 || len(parts) > 0
}

// gangOf returns the gang of podRole: all roles of the same stage that use the same kind of GPU. If podRole's template
// has no GPUs, a webhook must have added them to the pod, and the role forms a gang by itself.
func gangOf(roles []Role, podRole string) Gang {
	i := slices.IndexFunc(roles, func(r Role) bool { return r.Name == podRole })
	if i < 0 {
		return singlePodGang()
	}
	own := roles[i]
	kind, _, ownUsesGPUs := own.devices()
	g := Gang{Name: kind, Role: podRole, Essential: true}
	if !ownUsesGPUs {
		g.Name = podRole
	}
	if own.Stage > 0 {
		g.Unit = "stage" + strconv.Itoa(own.Stage)
	}

	for _, r := range roles {
		roleKind, _, usesGPUs := r.devices()
		usesGPUsInSameStage := r.Stage == own.Stage && usesGPUs
		sameGPUKind := ownUsesGPUs && roleKind == kind
		switch {
		case r.Name == podRole,
			usesGPUsInSameStage && sameGPUKind && r.DesiredPods > 0:
			g.Roles = append(g.Roles, r)
		case usesGPUsInSameStage && r.MinPods > 0: // The role must run at the same time, but cannot join this gang.
			g.NeedsOtherGang = true
		}
	}
	return g.withRoleTotals()
}

// withRoleTotals recomputes Size and DesiredPods from the gang's roles.
func (g Gang) withRoleTotals() Gang {
	g.Size, g.DesiredPods = 0, 0
	for _, r := range g.Roles {
		g.Size += r.MinPods
		g.DesiredPods += r.DesiredPods
	}
	g.Size = max(g.Size, 1)
	return g
}

// Inferred reports whether the gang is only inferred, so that its pods may in fact be independent.
func (g Gang) Inferred() bool { return g.MaybeIndependent || g.SizeUnknown }

// HasMixedGPUCounts reports whether its pods differ in their number of GPUs.
func (g Gang) HasMixedGPUCounts() bool {
	return len(g.Roles) > 1 && len(g.WithSameGPUCount().Roles) < len(g.Roles)
}

// WithSameGPUCount returns the part of a gang whose pods have as many GPUs as those of g.Role. For example, if a master
// has 1 GPU and three workers have 8 each, the result for a worker is a gang of the three workers.
func (g Gang) WithSameGPUCount() Gang {
	i := slices.IndexFunc(g.Roles, func(r Role) bool { return r.Name == g.Role })
	if i < 0 {
		return g
	}
	_, ownCount, _ := g.Roles[i].devices()
	g.Roles = slices.DeleteFunc(slices.Clone(g.Roles), func(r Role) bool {
		_, count, _ := r.devices()
		return count != ownCount
	})
	g.Name += "x" + strconv.FormatInt(ownCount, 10)
	g.NeedsOtherGang = true
	return g.withRoleTotals()
}

// withDeclaredSize applies AnnotationGang.
func (g Gang) withDeclaredSize(p *corev1.Pod) Gang {
	n, err := strconv.Atoi(p.Annotations[AnnotationGang])
	if err == nil && n > 0 && n != g.Size {
		g.Size = n
		g.SizeFromAnnotation = true
		g.Essential = false
		g.Elastic = false
		g.SizeUnknown = false
	}
	// Any declared size confirms that the pods need each other. Without the annotation, n is 0.
	g.MaybeIndependent = g.MaybeIndependent && n <= 0
	// The order of creation does not matter to a pod that waits for no other.
	g.Staggered = g.Staggered && (g.Size > 1 || g.NeedsOtherGang)
	return g
}
