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

// Unknown is the value of Gang.Wanted for an owner without a replica count.
const Unknown = -1

// AnnotationGang on a pod overrides the gang size that is derived from its owner.
const AnnotationGang = "gpupool.dev/gang"

// Gang is the GPU pods of a workload that start together.
type Gang struct {
	Unit   string // the part of the workload that runs at one time, such as a group or a stage; "" = all of it
	Name   string // unique within the unit; neither contains a space
	Size   int    // pods that start together; 0 for a Cohort
	Wanted int    // pods that the owner wants now under this Name, or Unknown

	Whole     bool // the workload cannot do without it, so preempting it suspends the workload
	Elastic   bool // Size is a minimum, and further pods are scheduled one by one
	Declared  bool // Size is from AnnotationGang, and further pods form further gangs
	Staggered bool // some of its pods are created only once others run
	Cohort    bool // its size is unknown, so pods that are created together form the gang
	Guessed   bool // it is a plain Job, whose pods may just as well be independent
	RunsOnce  bool // a pod that has succeeded still counts as one of Wanted
	Partial   bool // its unit needs another gang at the same time

	Roles []Role // its pod templates, if the owner has several
	Role  string // the pod's own
}

// Role is one pod template of a workload.
type Role struct {
	Name        string
	Min, Wanted int
	Stage       int // roles of a later stage start once those of an earlier one have finished
	Template    *corev1.PodTemplateSpec
}

func alone() Gang { return Gang{Size: 1, Wanted: Unknown} }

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

// devices describes the GPUs of a role. The members of a task are alike, so roles can share a gang only if their kinds
// are equal. The kind is "" for whole GPUs, of which there are count, and uses is false for a role without GPUs.
func (r Role) devices() (kind string, count int64, uses bool) {
	limits := resource.AggregateContainerLimits(&corev1.Pod{Spec: r.Template.Spec}, resource.PodResourcesOptions{})
	var parts []string
	for name, q := range limits { // order: sorted below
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

// gangOf is the gang of the role mine: all roles of its stage that use the same kind of GPU. If its template has no
// GPUs, a webhook has added them, and the role is a gang by itself.
func gangOf(roles []Role, mine string) Gang {
	i := slices.IndexFunc(roles, func(r Role) bool { return r.Name == mine })
	if i < 0 {
		return alone()
	}
	own := roles[i]
	kind, _, ownUses := own.devices()
	g := Gang{Name: kind, Role: mine, Whole: true}
	if !ownUses {
		g.Name = mine
	}
	if own.Stage > 0 {
		g.Unit = "stage" + strconv.Itoa(own.Stage)
	}
	for _, r := range roles {
		switch k, _, uses := r.devices(); {
		case r.Name == mine, r.Stage == own.Stage && r.Wanted > 0 && uses && ownUses && k == kind:
			g.Roles = append(g.Roles, r)
		case r.Stage == own.Stage && r.Min > 0 && uses:
			g.Partial = true
		}
	}
	return g.counted()
}

func (g Gang) counted() Gang {
	g.Size, g.Wanted = 0, 0
	for _, r := range g.Roles {
		g.Size, g.Wanted = g.Size+r.Min, g.Wanted+r.Wanted
	}
	g.Size = max(g.Size, 1)
	return g
}

// Loose reports whether it is only a guess that its pods need each other.
func (g Gang) Loose() bool { return g.Guessed || g.Cohort }

// Uneven reports whether its pods differ in their number of GPUs.
func (g Gang) Uneven() bool {
	return len(g.Roles) > 1 && len(g.Split().Roles) < len(g.Roles)
}

// Split is the part of a gang whose pods have as many GPUs as the pod's own role.
func (g Gang) Split() Gang {
	i := slices.IndexFunc(g.Roles, func(r Role) bool { return r.Name == g.Role })
	if i < 0 {
		return g
	}
	_, own, _ := g.Roles[i].devices()
	g.Roles = slices.DeleteFunc(slices.Clone(g.Roles), func(r Role) bool { _, n, _ := r.devices(); return n != own })
	g.Name, g.Partial = g.Name+"x"+strconv.FormatInt(own, 10), true
	return g.counted()
}

// declared applies AnnotationGang.
func (g Gang) declared(p *corev1.Pod) Gang {
	n, err := strconv.Atoi(p.Annotations[AnnotationGang])
	if err == nil && n > 0 && n != g.Size {
		g.Size = n
		g.Declared = true
		g.Whole = false
		g.Elastic = false
		g.Cohort = false
	}
	g.Guessed = g.Guessed && n <= 0
	g.Staggered = g.Staggered && (g.Size > 1 || g.Partial)
	return g
}
