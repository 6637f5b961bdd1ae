// Package standin makes the stand-ins of a suspended job: copies of its gated pods that keep its place in the queue, and
// exist only in the server (docs/adr/026-suspending-queued-jobs.md). The job stores them in an annotation, whose size
// grows with the number of different pod specs, and not with the number of pods.
package standin

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// uidPrefix begins no UID that an API server assigns.
const uidPrefix = "stand-in-"

// Limits of one job. All annotations of an object must fit in 256 KiB.
const (
	maxPods  = 10_000
	maxBytes = 64 << 10
)

// Is reports whether a pod is a stand-in.
func Is(p *corev1.Pod) bool { return strings.HasPrefix(string(p.UID), uidPrefix) }

// Set is what a suspended job stores.
type Set struct {
	Generation int64   `json:"generation"` // of the suspended job; a later one may have other pods
	Kinds      []*kind `json:"pods"`

	byKey map[string]*kind
}

// kind is some pods that are scheduled alike.
type kind struct {
	Count    int               `json:"count"`
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     corev1.PodSpec    `json:"spec"`
}

// Add records a gated pod. Pods of different groups are never taken for the same.
func (s *Set) Add(group string, p *corev1.Pod) {
	k := kindOf(&p.ObjectMeta, &p.Spec)
	spec, _ := json.Marshal(k.Spec) // A pod's spec always marshals.
	key := group + string(spec)
	if s.byKey == nil {
		s.byKey = map[string]*kind{}
	}
	if s.byKey[key] == nil {
		s.byKey[key] = k
		s.Kinds = append(s.Kinds, k)
	}
	s.byKey[key].Count++
}

// Copies returns the set of a Job whose pods are all like one. It is not meant to be stored.
func Copies(p *corev1.Pod, count int, generation int64) *Set {
	k := kindOf(&p.ObjectMeta, &p.Spec)
	k.Count = min(count, maxPods)
	return &Set{Generation: generation, Kinds: []*kind{k}}
}

// kindOf keeps what decides how a pod is queued.
func kindOf(m *metav1.ObjectMeta, spec *corev1.PodSpec) *kind {
	k := &kind{Spec: *spec}
	k.Spec.Hostname, k.Spec.NodeName, k.Spec.SchedulingGates = "", "", nil
	k.Metadata = metav1.ObjectMeta{
		CreationTimestamp: m.CreationTimestamp,
		Labels:            m.Labels,
		OwnerReferences:   m.OwnerReferences,
		Annotations:       map[string]string{},
	}
	for key, value := range m.Annotations { // map order is irrelevant: the result is a map
		isOfTask := key == podinfo.AnnotationMemberID || key == podinfo.AnnotationAdopted || key == podinfo.AnnotationGPUNumbers
		if strings.HasPrefix(key, "gpupool.dev/") && !isOfTask || strings.Contains(key, "kueue.x-k8s.io/") {
			k.Metadata.Annotations[key] = value
		}
	}
	return k
}

// Encode returns the text of the annotation.
func (s *Set) Encode() (string, error) {
	text, err := json.Marshal(s)
	if err == nil {
		err = s.check(len(text))
	}
	return string(text), err
}

// Decode reads the annotation, which the job's user may have edited.
func Decode(text string) (*Set, error) {
	var s Set
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return nil, err
	}
	return &s, s.check(len(text))
}

func (s *Set) check(size int) error {
	pods := 0
	for _, k := range s.Kinds {
		if k == nil || k.Count < 1 || len(k.Spec.Containers) == 0 {
			return errors.New("expected a count and a container for each kind of pod")
		}
		pods += min(k.Count, maxPods+1)
	}
	if pods == 0 || pods > maxPods || size > maxBytes {
		return fmt.Errorf("expected 1 to %d pods in at most %d bytes, got %d in %d", maxPods, maxBytes, pods, size)
	}
	return nil
}

// Pods returns a job's stand-ins. They share their specs, which must not be modified.
func (s *Set) Pods(namespace string, job types.UID) (pods []*corev1.Pod) {
	for _, stored := range s.Kinds {
		k := kindOf(&stored.Metadata, &stored.Spec)
		k.Spec.SchedulingGates = []corev1.PodSchedulingGate{{Name: podinfo.Gate}}
		for range stored.Count {
			p := &corev1.Pod{ObjectMeta: k.Metadata, Spec: k.Spec, Status: corev1.PodStatus{Phase: corev1.PodPending}}
			p.Namespace, p.Name = namespace, fmt.Sprintf("%s%s-%d-%d", uidPrefix, job, s.Generation, len(pods))
			p.UID = types.UID(p.Name)
			pods = append(pods, p)
		}
	}
	return pods
}
