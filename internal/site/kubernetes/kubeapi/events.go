package kubeapi

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// ReferenceTo names a pod as the object of an event.
func ReferenceTo(p *corev1.Pod) corev1.ObjectReference {
	return corev1.ObjectReference{APIVersion: "v1", Kind: "Pod", Namespace: p.Namespace, Name: p.Name, UID: p.UID}
}

// RecordEvent records an event on an object. eventType is corev1.EventTypeNormal or EventTypeWarning.
func (c *Client) RecordEvent(ctx context.Context, object corev1.ObjectReference, eventType, message string) error {
	now := metav1.Now()
	return c.Post().Namespace(object.Namespace).Resource("events").Body(&corev1.Event{
		ObjectMeta:     metav1.ObjectMeta{GenerateName: object.Name + ".", Namespace: object.Namespace},
		InvolvedObject: object,
		Reason:         "GPUPool",
		Message:        message,
		Type:           eventType,
		Source:         corev1.EventSource{Component: "gpupool"},
		FirstTimestamp: now,
		LastTimestamp:  now,
		Count:          1,
	}).Do(ctx).Error()
}
