package intake

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// This file reads Kueue's priority classes and pod groups, and says which of its labels are ignored. clock.go has its run limit.

const priorityClasses = "/apis/scheduling.k8s.io/v1/priorityclasses/"

// priorityClass is a PriorityClass, or a WorkloadPriorityClass of Kueue's.
type priorityClass struct {
	Value            int32
	PreemptionPolicy *corev1.PreemptionPolicy

	isFound, isMissing bool // neither is set after an error
}

func (in *Intake) readPriorityClass(ctx context.Context, path string) priorityClass {
	class, isKnown := in.priorityCache[path]
	if !isKnown {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		text, err := in.API.GetJSON(ctx, path)
		class.isFound = err == nil && json.Unmarshal(text, &class) == nil
		class.isMissing = kubeapi.HasStatus(err, http.StatusNotFound, http.StatusForbidden)
		in.priorityCache[path] = class
	}
	return class
}

// subPriorityOf returns the value of a pod's priority class. Kueue's label goes before the pod's PriorityClass. If Kueue's kind
// is gone, it may name a PriorityClass.
func (in *Intake) subPriorityOf(ctx context.Context, w workload.Workload, p *corev1.Pod) (value int32, isKueues bool) {
	name := p.Labels[workload.LabelKueuePriority]
	if job := in.jobs.of(w.UID).watched; job != nil { // Its label may have changed since its pods were created.
		w.Top = job.Object
	}
	if w.Top != nil {
		name = cmp.Or(w.Top.Metadata.Labels[workload.LabelKueuePriority], name)
	}
	if name == "" {
		return podinfo.PriorityOf(p), false
	}
	const kueue = "/apis/kueue.x-k8s.io/%s/workloadpriorityclasses/"
	isMissing := true
	for _, collection := range []string{fmt.Sprintf(kueue, "v1beta2"), fmt.Sprintf(kueue, "v1beta1"), priorityClasses} {
		class := in.readPriorityClass(ctx, collection+name)
		if class.isFound {
			return class.Value, true
		}
		isMissing = isMissing && class.isMissing
	}
	if isMissing {
		in.warnPod(p, "the label "+workload.LabelKueuePriority+" has no effect until a WorkloadPriorityClass or a PriorityClass is named "+name)
	}
	return podinfo.PriorityOf(p), false
}

// refreshPriority follows a change of a queued task's label, or of the class that it names.
func (in *Intake) refreshPriority(ctx context.Context, g *group, task *podTask) {
	pods, _ := in.Pods.GatedPodsOf(task.TaskPods)
	if len(pods) == 0 {
		return
	}
	value, _ := in.subPriorityOf(ctx, g.Workload, mostUrgent(pods))
	if value != task.SubPriority && in.q.SetSubPriority(ctx, task.Task, value) == nil {
		task.SubPriority = value
	}
}

// warnOfJobsKueueKeys covers the jobs that have no gated pod, and so repeats part of warnOfPodsKueueKeys.
func (in *Intake) warnOfJobsKueueKeys() {
	for _, r := range in.jobs { // map order is irrelevant: the iterations are independent
		job := r.watched
		if job == nil || !in.Pods.IsManaged(job.Metadata.Namespace) {
			continue
		}
		if job.IsMalformed() && job.IsForKueue() && job.JobState() == workload.JobSuspended {
			in.warn(job.Reference(), "stays suspended, because gpupool cannot read its spec: resume it yourself")
		}
		if job.IsTopJob() {
			in.warnOfOwnersKueueKeys(job.Object)
		}
	}
}

func (in *Intake) warnOfOwnersKueueKeys(owner *workload.Object) {
	var read []string
	if owner.IsTopJob() {
		read = append(read, workload.LabelKueueRunLimit)
	}
	if text := describeIgnored(&owner.Metadata, read); text != "" {
		in.warn(owner.Reference(), text)
	}
}

func (in *Intake) warnOfPodsKueueKeys(p *corev1.Pod, w workload.Workload) {
	var read []string
	if !w.RecreatesPods() {
		read = append(read, workload.LabelKueueRunLimit, workload.LabelKueueGroup)
	} else if w.Top != nil && w.Top.IsTopJob() && w.Top.Metadata.Labels[workload.LabelKueueRunLimit] != "" {
		read = append(read, workload.LabelKueueRunLimit) // A Job without labels gets those of its template.
	}
	if text := describeIgnored(&p.ObjectMeta, read); text != "" {
		in.warnPod(p, text)
	}
	if w.Top != nil && w.Top.Metadata.UID != "" {
		in.warnOfOwnersKueueKeys(w.Top)
	}
}

func describeIgnored(m *metav1.ObjectMeta, read []string) string {
	var texts []string
	if keys := workload.IgnoredKueueKeys(m, read...); len(keys) > 0 {
		texts = append(texts, strings.Join(keys, ", ")+" is ignored by gpupool")
	}
	if _, err := workload.RunLimit(m.Labels); err != nil && slices.Contains(read, workload.LabelKueueRunLimit) {
		texts = append(texts, err.Error()+", so it is ignored")
	}
	return strings.Join(texts, "; ")
}

// podGroupOf returns the workload of a pod in one of Kueue's groups, or false while some members do not exist. Members without
// GPUs are not gated, so only a listing shows them.
func (in *Intake) podGroupOf(ctx context.Context, p *corev1.Pod) (w workload.Workload, isComplete bool) {
	size, err := workload.PodGroupSize(p)
	if err != nil {
		in.recordOnce(podEvent{pod: p, text: "cannot be queued: " + err.Error(), warning: true})
		return w, false
	}
	name := p.Labels[workload.LabelKueueGroup]
	gated := slices.DeleteFunc(in.Pods.AllGated(), func(x *corev1.Pod) bool {
		return x.Namespace != p.Namespace || x.Labels[workload.LabelKueueGroup] != name || x.Spec.NodeName != ""
	})
	if len(gated) < size {
		listed, err := in.API.ListPods(ctx, p.Namespace, workload.LabelKueueGroup+"="+name)
		others := slices.DeleteFunc(listed, func(x corev1.Pod) bool {
			return podinfo.IsGated(&x) || x.Status.Phase == corev1.PodFailed || x.DeletionTimestamp != nil
		})
		others = slices.DeleteFunc(others, func(x corev1.Pod) bool { return in.Pods.IsGated(x.UID) && x.Spec.NodeName == "" })
		if exist := len(gated) + len(others); err != nil || exist < size {
			in.recordEvent(p, fmt.Sprintf("is waiting for its group %s: %d of %d pods exist", name, exist, size))
			return w, false
		}
	}
	for i, member := range gated {
		if gated[i], err = in.countClaims(ctx, member); err != nil {
			return w, false
		}
	}
	gated = slices.DeleteFunc(gated, func(x *corev1.Pod) bool { return podinfo.GPUsOf(x) == nil })
	if !slices.ContainsFunc(gated, func(x *corev1.Pod) bool { return in.pods.of(x.UID).group != "" }) {
		for _, member := range gated {
			in.Pods.Regroup(member) // It has been waiting for this one.
		}
	}
	return in.withSplitGang(workload.PodGroup(p, gated)), true
}

// regroupIncompletePodGroups lets the rest of a group that has lost members be counted again.
func (in *Intake) regroupIncompletePodGroups() {
	for _, g := range in.groups { // map order is irrelevant: the iterations are independent
		if len(g.unassigned) > 0 && len(g.unassigned) < g.Gang.Size && g.InPodGroup(g.unassigned[0]) {
			for _, p := range g.unassigned {
				in.pods.edit(p.UID).group = ""
			}
			g.unassigned = nil
		}
	}
}
