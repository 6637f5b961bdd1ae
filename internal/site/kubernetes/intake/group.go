package intake

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// This file puts each gated pod into a group (assignGroup). submit.go then turns the groups into tasks, one per gang.
//
// A gang is the pods of a workload that must start together. An elastic gang has a minimum size, and its further pods
// are scheduled one by one. In a staggered gang, some pods are created only once others run. A gang is inferred if
// gpupool only guesses that its pods need each other, as for a plain Job, and it may then be split into single pods.

// group is a set of interchangeable pods: they belong to one gang of a workload, and have the same GPU request and
// scheduling policy. Its name is persisted with its tasks, as "UID KEY PATH": the workload's UID, a key for the request
// and policy (see groupName), and the workload's API path.
type group struct {
	workload.Workload
	samplePod      *corev1.Pod   // any pod of the group, for reading its owners again; nil after a restart
	unassigned     []*corev1.Pod // gated pods that belong to no task yet
	hasPodRules    bool          // one of its pods has had some; see syncPodRules
	exceedsCluster bool          // the last submission could never fit on the existing nodes
	reservedUntil  time.Time     // see reserve.go
	tasks          []*podTask

	lastArrival      time.Time // when its latest pod was added
	rejectedAt       time.Time // when the engine last rejected its submission
	rejection        string    // why its unassigned pods cannot be queued; empty once a submission is accepted
	submitNextTick   bool      // as for a gang that may still grow
	submitSingly     bool      // queue the unassigned pods one by one, because they cannot be placed together
	submitUndersized bool      // queue the unassigned pods although they are fewer than the gang size

	ownerStatus         *ownerStatus // cached for one reconciliation
	atDesiredCountSince time.Time    // zero unless exactly the desired number of pods exists
}

// ownerMaxAge is how old an owner's spec may be when it is applied to a new pod.
const ownerMaxAge = 2 * time.Second

// group returns the group with a name, and creates it if necessary.
func (in *Intake) group(name string) *group {
	if in.groups[name] == nil {
		uid, rest, _ := strings.Cut(name, " ")
		_, path, _ := strings.Cut(rest, " ")
		in.groups[name] = &group{Workload: workload.Workload{UID: types.UID(uid), Path: path}}
	}
	return in.groups[name]
}

// replicaGroupKey returns a key for the set of pods that workload.Gang.DesiredPods counts, such as the replicas of a
// Deployment. During a rollout, its old and new pods can have different requests, and so be in several groups.
func replicaGroupKey(w workload.Workload) string {
	return fmt.Sprint(w.UID, "/", w.Gang.Unit, "/", w.Gang.Name)
}

// groupName identifies a pod's group. A replacement pod with another request or policy gets a new group, and so
// queues again.
//
// For example, a Job's pods with 2 GPUs each are in the group "UID 2 /apis/batch/v1/namespaces/team/jobs/train". A
// PriorityClass or a scheduling annotation appends a hash to the key, as in "2#1a2b3c4d".
func groupName(w workload.Workload, p *corev1.Pod) string {
	g := w.Gang
	requestKey := podinfo.RequestKey(p)
	if g.HasMixedGPUCounts() {
		requestKey = "uneven"
	}
	// Keep the gangs of one workload apart. A unit is a part of it that runs at one time, such as a stage of a JobSet.
	if part := g.Unit + g.Name; part != "" {
		requestKey += "/" + part
	}
	if w.UnreadableOwner != "" && !g.SizeFromAnnotation || p.Spec.NodeName != "" {
		// gpupool may not read the pod's owner, or the pod already runs. It gets a group of its own, because the
		// owner's next pod may be unrelated, and must queue normally.
		requestKey += "/" + string(p.UID)
	}

	// If a gang has several roles, such as leader and worker, hash all their templates, so that its pods get the same
	// name.
	templates := []corev1.PodTemplateSpec{{ObjectMeta: p.ObjectMeta, Spec: p.Spec}}
	if len(g.Roles) > 1 {
		templates = nil
		for _, r := range g.Roles {
			templates = append(templates, *r.Template)
		}
	}
	var policy strings.Builder
	for i := range templates {
		policy.WriteString(templates[i].Spec.PriorityClassName)
		for _, key := range schedulingAnnotations() {
			if value := templates[i].Annotations[key]; value != "" {
				policy.WriteString(key + "=" + value)
			}
		}
	}
	if g.SizeFromAnnotation && len(g.Roles) > 1 {
		fmt.Fprint(&policy, g.Size)
	}
	if policy.Len() > 0 {
		requestKey += fmt.Sprintf("#%.4x", sha256.Sum256([]byte(policy.String())))
	}

	if g.Staggered { // MarkStaggered ends with the separating space.
		return string(w.UID) + " " + requestKey + podinfo.MarkStaggered + w.Path
	}
	return string(w.UID) + " " + requestKey + " " + w.Path
}

// schedulingAnnotations are those that a task's spec depends on. Their order is part of a group's name.
func schedulingAnnotations() []string {
	return []string{
		podinfo.AnnotationPool, podinfo.AnnotationPriority, podinfo.AnnotationClass, podinfo.AnnotationOnIdle,
		podinfo.AnnotationPreemptible, podinfo.AnnotationRequeue,
	}
}

// workloadOf returns a pod's workload. Owners that were cached before since are read again.
func (in *Intake) workloadOf(ctx context.Context, p *corev1.Pod, since time.Time) (workload.Workload, error) {
	w, err := in.Owners.WorkloadOf(ctx, p, since)
	return in.withSplitGang(w), err
}

// withSplitGang makes a gang with mixed GPU counts that was rejected as too large one gang per pod size (see recordSubmission).
func (in *Intake) withSplitGang(w workload.Workload) workload.Workload {
	if split := in.jobs.of(w.UID).splitGangs; split != nil && slices.Contains(split, replicaGroupKey(w)) {
		w.Gang = w.Gang.WithSameGPUCount()
	}
	return w
}

// assignGroup adds a pod to its group, and returns that group's name. It returns "" if the pod cannot be
// queued yet; the next resync tries again.
func (in *Intake) assignGroup(ctx context.Context, p *corev1.Pod) string {
	if in.pods.of(p.UID).group != "" {
		return in.pods.of(p.UID).group
	}
	if current, _ := in.Pods.GatedPod(p.UID); current == nil && (standin.Is(p) || in.Pods.AnyHidden([]*corev1.Pod{p})) {
		return "" // It was taken away again before its arrival was handled.
	}
	p, err := in.countClaims(ctx, p)
	if err != nil { // readClaim has already logged the error.
		in.recordEvent(p, "is waiting, because "+err.Error())
		return ""
	}
	if podinfo.GPUsOf(p) == nil {
		if in.ensureRerun(ctx, p) == nil { // Admission may have changed its Job like any other.
			in.ungateUnqueued(ctx, p, "was left to kube-scheduler, because it claims no GPUs")
		}
		return ""
	}
	if reason := in.Nodes.WhyBlocked(p); reason != "" { // the next resync looks again
		in.recordEvent(p, "is not queued yet, because "+reason)
		return ""
	}

	w, err := in.workloadOf(ctx, p, time.Now().Add(-ownerMaxAge))
	if err != nil {
		in.Log.Warn("cannot queue a gated pod yet", "pod", podinfo.FullName(p), "err", err)
		in.recordEvent(p, "is not queued yet: "+err.Error())
		return ""
	}
	if in.belongsToSuspendedJob(ctx, p, w) {
		return ""
	}
	if job := in.jobs.of(w.UID).resumed; job != nil {
		job.arrived++
	}
	in.warnOfPodsKueueKeys(p, w)
	if w.InPodGroup(p) {
		var isComplete bool
		if w, isComplete = in.podGroupOf(ctx, p); !isComplete {
			return ""
		}
	}
	in.warnOfUnreadableOwner(p, w)
	if w.CountsDeletions {
		in.ensureRerun(ctx, p) //nolint:errcheck // syncReruns tries again.
	}
	name := in.addToGroup(p, w)
	in.warnOfShorterGrace(p, w)
	in.warnOfNamesake(p)
	return name
}

// addToGroup makes a pod an unassigned pod of its group, and returns that group's name.
func (in *Intake) addToGroup(p *corev1.Pod, w workload.Workload) string {
	if p.Spec.NodeName != "" { // It runs already, so it waits for no other pod.
		w.Gang.Staggered = false
	}
	name := groupName(w, p)

	g := in.group(name)
	g.Workload = w
	g.samplePod = p
	g.hasPodRules = g.hasPodRules || inventory.HasPodRules(p)
	if !standin.Is(p) || g.lastArrival.IsZero() {
		g.lastArrival = time.Now()
	}
	g.unassigned = append(g.unassigned, p)
	record := in.pods.edit(p.UID)
	record.group, record.replicaGroup = name, replicaGroupKey(w)
	record.firstAnnotations = p.Annotations
	return name
}

// warnOfUnreadableOwner tells a pod what follows if gpupool cannot parse its owner, or may not read it.
func (in *Intake) warnOfUnreadableOwner(p *corev1.Pod, w workload.Workload) {
	if w.Malformed != "" {
		in.warnPod(p, "gpupool cannot read the spec of "+w.Malformed+", so it never suspends that, and takes pods that appear together for a gang")
	}
	if w.UnreadableOwner != "" {
		in.recordEvent(p, "is never preempted, and no GPUs are held for its replacement, because gpupool may not read its owner "+w.UnreadableOwner+
			": allow get in the ClusterRole gpupool. If it needs other pods to run, set the annotation "+workload.AnnotationGang)
	}
}
