package multicluster

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// The labels and annotations of a Job that is dispatched to a neighbour (another cluster), and of its copy there.
const (
	LabelNeighbour        = workload.LabelNeighbour // on a local Job: the neighbour that it was sent to
	annotationCopyStarted = "gpupool.dev/begun"     // on a local Job: its copy has started, so the copy's deadline is running
	labelOrigin           = workload.LabelOrigin    // on a copy: the installation that sent it
)

// localDependency names what ties a pod to its own cluster, or returns "".
func localDependency(t *corev1.PodTemplateSpec) string {
	s := &t.Spec
	for _, v := range s.Volumes {
		if v.EmptyDir == nil {
			return "the volume " + v.Name
		}
	}
	for _, k := range slices.Concat(s.InitContainers, s.Containers) {
		if len(k.EnvFrom) > 0 || slices.ContainsFunc(k.Env, func(e corev1.EnvVar) bool {
			return e.ValueFrom != nil && (e.ValueFrom.ConfigMapKeyRef != nil || e.ValueFrom.SecretKeyRef != nil)
		}) {
			return "variables from a ConfigMap or a Secret"
		}
		if x := k.SecurityContext; x != nil && x.Privileged != nil && *x.Privileged {
			return "node privileges"
		}
	}
	switch {
	case len(s.ImagePullSecrets) > 0:
		return "an image pull secret"
	case s.ServiceAccountName != "" && s.ServiceAccountName != "default":
		return "the service account " + s.ServiceAccountName
	case s.Subdomain != "":
		return "the service " + s.Subdomain + ", by which its pods find each other"
	case s.HostNetwork || s.HostPID || s.HostIPC:
		return "access to its node's resources"
	case len(s.ResourceClaims) > 0:
		return "resource claims"
	case s.Affinity != nil || len(s.TopologySpreadConstraints) > 0:
		return "a node selector or affinity"
	}
	for label := range s.NodeSelector { // map order is irrelevant: any will do
		if label != podinfo.LabelProduct {
			return "a node selector or affinity"
		}
	}
	if t.Annotations[podinfo.AnnotationPreemptible] == "false" {
		return "the annotation " + podinfo.AnnotationPreemptible
	}
	return ""
}

// remoteJobName is the name of a Job's copy.
func remoteJobName(j *batchv1.Job) string {
	return strings.TrimRight(j.Name[:min(len(j.Name), 40)], "-.") + "-" + string(j.UID[:8])
}

// buildRemoteJob builds the copy of a Job. It is created suspended, so that a delayed create request does
// no harm.
//
// The copy's activeDeadlineSeconds serves as a lease. This cluster keeps extending it, so the copy stops by itself if
// the two clusters lose contact.
func (n *neighbour) buildRemoteJob(j *batchv1.Job) *batchv1.Job {
	lease := int64(n.Lease / time.Second)
	t := *j.Spec.Template.DeepCopy()
	for _, label := range []string{"controller-uid", "job-name", batchv1.ControllerUidLabel, batchv1.JobNameLabel} {
		delete(t.Labels, label) // The remote cluster sets these labels itself.
	}
	if t.Annotations == nil {
		t.Annotations = map[string]string{}
	}
	delete(t.Annotations, podinfo.AnnotationPool)
	delete(t.Annotations, podinfo.AnnotationPreemptible)
	t.Annotations[podinfo.AnnotationPriority] = "low"
	t.Spec.RestartPolicy = corev1.RestartPolicyNever
	t.Spec.PriorityClassName = ""
	t.Spec.AutomountServiceAccountToken = new(false)
	for _, all := range [][]corev1.Container{t.Spec.InitContainers, t.Spec.Containers} {
		for i := range all { // This puts the end of a failed container's log into the pod's status, which is copied back.
			all[i].TerminationMessagePolicy = corev1.TerminationMessageFallbackToLogsOnError
		}
	}
	return &batchv1.Job{
		TypeMeta: metav1.TypeMeta{APIVersion: "batch/v1", Kind: "Job"},
		ObjectMeta: metav1.ObjectMeta{
			Name:      remoteJobName(j),
			Namespace: n.namespace,
			Labels:    map[string]string{labelOrigin: n.local.installation},
		},
		Spec: batchv1.JobSpec{
			Suspend:               new(true),
			ActiveDeadlineSeconds: &lease,
			BackoffLimit:          new(int32(0)),
			PodReplacementPolicy:  new(batchv1.Failed),
			Template:              t,
			Parallelism:           j.Spec.Parallelism,
			Completions:           j.Spec.Completions,
			CompletionMode:        j.Spec.CompletionMode,
			// A preempted copy must fail and return, and not restart in the neighbour.
			PodFailurePolicy: &batchv1.PodFailurePolicy{Rules: []batchv1.PodFailurePolicyRule{{
				Action:          batchv1.PodFailurePolicyActionFailJob,
				OnPodConditions: []batchv1.PodFailurePolicyOnPodConditionsPattern{{Type: corev1.DisruptionTarget, Status: corev1.ConditionTrue}},
			}}},
		},
	}
}

func suspended(j *batchv1.Job) bool { return j.Spec.Suspend != nil && *j.Spec.Suspend }

// finalCondition returns a Job's Complete or Failed condition, or nil. Once a Job has either, none of its pods runs.
func finalCondition(j *batchv1.Job) *batchv1.JobCondition {
	for _, c := range j.Status.Conditions {
		if c.Status == corev1.ConditionTrue && (c.Type == batchv1.JobComplete || c.Type == batchv1.JobFailed) {
			return &c
		}
	}
	return nil
}

// endedOnItsOwn reports whether a pod reached the phase Succeeded (or Failed, if succeeded is false) without being
// deleted or disrupted.
func endedOnItsOwn(p *corev1.Pod, succeeded bool) bool {
	return p.DeletionTimestamp == nil &&
		!podinfo.IsDisrupted(p) &&
		(succeeded && p.Status.Phase == corev1.PodSucceeded || !succeeded && p.Status.Phase == corev1.PodFailed)
}

func completionIndex(p *corev1.Pod) string {
	return p.Annotations[batchv1.JobCompletionIndexAnnotation]
}

// clearNeighbourLabel marks a Job as local again.
func clearNeighbourLabel(ctx context.Context, a *kubeapi.Client, j *batchv1.Job) error {
	err := a.PatchJob(ctx, j, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{
		"labels":      kubeapi.MergePatch{LabelNeighbour: nil},
		"annotations": kubeapi.MergePatch{annotationCopyStarted: nil},
	}})
	// The Job was deleted, and perhaps recreated with another UID.
	return kubeapi.IgnoreStatus(err, http.StatusNotFound, http.StatusUnprocessableEntity)
}

// setFinalStatus copies the final status of a remote pod to its local counterpart p, which was never scheduled.
func setFinalStatus(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, remote corev1.PodStatus) error {
	status := kubeapi.MergePatch{
		"phase":             remote.Phase,
		"reason":            remote.Reason,
		"startTime":         remote.StartTime,
		"containerStatuses": remote.ContainerStatuses,
	}
	return kubeapi.IgnoreStatus(a.PatchPod(ctx, p, kubeapi.MergePatch{"status": status}, "status"), http.StatusNotFound)
}
