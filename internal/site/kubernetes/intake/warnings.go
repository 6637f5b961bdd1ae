package intake

import (
	"maps"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
)

// A warning is an event about a manifest. Unlike the reason for which a pod is queued, it is not replaced by the next one.

// warn queues a warning event on an object, unless the API server still has the same one.
func (in *Intake) warn(object corev1.ObjectReference, text string) {
	key := ownerEvent{object.UID, text}
	if _, isKnown := in.warnedAt[key]; !isKnown && in.offer(podEvent{owner: object, text: text, warning: true}) {
		in.warnedAt[key] = time.Now()
	}
}

// warnPod is warn for a gated pod and its owners.
func (in *Intake) warnPod(p *corev1.Pod, text string) {
	for _, object := range in.ownersOf(p) {
		in.warn(object, text)
	}
	if !standin.Is(p) {
		in.warn(kubeapi.ReferenceTo(p), text)
	}
}

// forgetOldWarnings lets warnings be recorded again before the API server deletes them.
func (in *Intake) forgetOldWarnings() {
	maps.DeleteFunc(in.warnedAt, func(_ ownerEvent, at time.Time) bool { return time.Since(at) > repeatEventsEvery })
}

// warnOfLateAnnotations tells gated pods that a scheduling annotation has changed since they were queued.
func (in *Intake) warnOfLateAnnotations() {
	for _, p := range in.Pods.AllGated() {
		record := in.pods.of(p.UID)
		for _, key := range schedulingAnnotations() {
			if record.group == "" || p.Annotations[key] == record.firstAnnotations[key] {
				continue
			}
			text := "the annotation " + key + " has changed since the pod was created, which has no effect: set it in the pod template, and create the pod again"
			if key == podinfo.AnnotationPriority {
				text += ", or keep its place with gpupool task set TASK --priority"
			}
			in.warnPod(p, text)
		}
	}
}
