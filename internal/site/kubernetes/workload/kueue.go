package workload

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// The names of Kueue's that gpupool reads.
const (
	kueuePrefix = "kueue.x-k8s.io/"

	LabelKueueQueue          = kueuePrefix + "queue-name" // Its value does not matter: the namespace is the queue.
	LabelKueuePriority       = kueuePrefix + "priority-class"
	LabelKueueRunLimit       = kueuePrefix + "max-exec-time-seconds"
	LabelKueueGroup          = podinfo.LabelKueueGroup
	annotationKueueGroupSize = kueuePrefix + "pod-group-total-count"
)

// IsForKueue reports whether the object was written for Kueue, and so may say suspend: true only to be queued.
func (o *Object) IsForKueue() bool { return o.Metadata.Labels[LabelKueueQueue] != "" }

// RunLimit returns the value of LabelKueueRunLimit, or 0 if an object has none.
func RunLimit(labels map[string]string) (time.Duration, error) {
	text, has := labels[LabelKueueRunLimit]
	seconds, err := strconv.ParseInt(text, 10, 32)
	if has && (err != nil || seconds < 1) {
		return 0, fmt.Errorf("the label %s is %q: expected a whole number of seconds, from 1", LabelKueueRunLimit, text)
	}
	return time.Duration(seconds) * time.Second, nil
}

// IgnoredKueueKeys lists an object's labels and annotations of Kueue's, less those that have an effect on it.
func IgnoredKueueKeys(m *metav1.ObjectMeta, labelsRead ...string) (keys []string) {
	for key := range m.Labels { // map order is irrelevant: they are sorted
		if key != LabelKueueQueue && key != LabelKueuePriority && !slices.Contains(labelsRead, key) {
			keys = append(keys, key)
		}
	}
	for key := range m.Annotations { // map order is irrelevant: they are sorted
		if key != annotationKueueGroupSize || !slices.Contains(labelsRead, LabelKueueGroup) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return slices.DeleteFunc(slices.Compact(keys), func(key string) bool { return !strings.Contains(key, kueuePrefix) })
}

// InPodGroup reports whether a pod of this workload belongs to one of Kueue's groups of plain pods.
func (w Workload) InPodGroup(p *corev1.Pod) bool {
	return p.Labels[LabelKueueGroup] != "" && !w.RecreatesPods() && p.Spec.NodeName == ""
}

// PodGroupSize returns the number of pods that a pod's group declares, with and without GPUs.
func PodGroupSize(p *corev1.Pod) (int, error) {
	n, err := strconv.Atoi(p.Annotations[annotationKueueGroupSize])
	if err != nil || n < 1 {
		return 0, fmt.Errorf("the annotation %s is %q: expected the number of pods in its group", annotationKueueGroupSize, p.Annotations[annotationKueueGroupSize])
	}
	return n, nil
}

// PodGroup returns the workload of a pod whose group has the given gated pods. Each shape of pod is a role.
func PodGroup(p *corev1.Pod, gated []*corev1.Pod) Workload {
	roles := map[string]Role{}
	for _, member := range slices.SortedFunc(slices.Values(gated), func(a, b *corev1.Pod) int { return strings.Compare(a.Name, b.Name) }) {
		name := podinfo.RequestKey(member)
		role := roles[name]
		if role.Template == nil {
			role = Role{Name: name, Template: &corev1.PodTemplateSpec{ObjectMeta: member.ObjectMeta, Spec: member.Spec}}
			role.Template.Spec.ResourceClaims = nil // Their GPUs have been counted as limits, and their names may differ.
		}
		role.MinPods++
		role.DesiredPods++
		roles[name] = role
	}
	g := gangOf(slices.SortedFunc(maps.Values(roles), func(a, b Role) int { return strings.Compare(a.Name, b.Name) }), podinfo.RequestKey(p))
	g.Essential, g.SizeFromAnnotation = false, true
	name := p.Labels[LabelKueueGroup]
	return Workload{Name: "PodGroup/" + name, UID: types.UID(fmt.Sprintf("group-%.12x", sha256.Sum256([]byte(p.Namespace+"/"+name)))), Gang: g}
}
