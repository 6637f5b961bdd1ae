package intake

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// group is a set of interchangeable pods: they belong to one gang of a workload, and have the same GPU request and
// scheduling policy. Its name is stored with its tasks, as "UID TERMS PATH".
type group struct {
	workload.Workload
	sample *corev1.Pod   // any of its pods, by which its owners are read again; nil after a restart
	free   []*corev1.Pod // gated, and in no task
	large  bool          // no existing node could ever hold one
	tasks  []*podTask

	arrived time.Time // when its latest pod was added
	refused time.Time // when the engine last rejected its submission
	singly  bool      // its free pods are queued one by one, because they cannot be placed together
	shrunk  bool      // its free pods are all that its owner will create, though fewer than its gang

	outlook *outlook  // as read in this reconciliation
	settled time.Time // since when it has had exactly the pods that its owner wants
}

const (
	// ownerMaxAge is how old an owner's spec may be when it is applied to a new pod.
	ownerMaxAge = 2 * time.Second
	// cohortWait is how long after its latest pod a cohort counts as complete.
	cohortWait = 2 * time.Second
)

func (in *Intake) group(name string) *group {
	if in.groups[name] == nil {
		uid, rest, _ := strings.Cut(name, " ")
		_, path, _ := strings.Cut(rest, " ")
		in.groups[name] = &group{Workload: workload.Workload{UID: types.UID(uid), Path: path}}
	}
	return in.groups[name]
}

// scope names the pods that workload.Gang.Wanted counts. During a rollout, they are in several groups.
func scope(w workload.Workload) string { return fmt.Sprint(w.UID, "/", w.Gang.Unit, "/", w.Gang.Name) }

// groupName identifies a pod's group. A replacement pod with another request or policy gets a new group, and so
// queues again.
func groupName(w workload.Workload, p *corev1.Pod) string {
	g, terms := w.Gang, podinfo.RequestKey(p)
	if g.Uneven() {
		terms = "uneven"
	}
	if part := g.Unit + g.Name; part != "" {
		terms += "/" + part
	}
	if w.Unreadable != "" && !g.Declared || p.Spec.NodeName != "" { // its next pod may be another step, which must queue like any other
		terms += "/" + string(p.UID)
	}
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
		for _, key := range []string{podinfo.AnnotationPool, podinfo.AnnotationPriority, podinfo.AnnotationClass, podinfo.AnnotationOnIdle, podinfo.AnnotationYields} {
			if value := templates[i].Annotations[key]; value != "" {
				policy.WriteString(key + "=" + value)
			}
		}
	}
	if g.Declared && len(g.Roles) > 1 {
		fmt.Fprint(&policy, g.Size)
	}
	if policy.Len() > 0 {
		terms += fmt.Sprintf("#%.4x", sha256.Sum256([]byte(policy.String())))
	}
	if g.Staggered {
		return string(w.UID) + " " + terms + podinfo.MarkStaggered + w.Path
	}
	return string(w.UID) + " " + terms + " " + w.Path
}

// recoveredName returns the name that earlier releases gave a pod's group, if a task from the journal still waits
// for the pod under it. That task keeps its queue position through an upgrade.
func (in *Intake) recoveredName(w workload.Workload, p *corev1.Pod) string {
	name := string(w.UID) + " " + podinfo.RequestKey(p) + " " + w.Path
	places, g := 0, in.groups[name]
	if g == nil {
		return ""
	}
	for _, k := range g.tasks {
		if _, vacant := in.Pods.Places(k.TaskPods); vacant && k.submitted.IsZero() && k.Queued && k.Members == w.Gang.Size {
			places += k.Members
		}
	}
	if len(g.free) >= places {
		return ""
	}
	return name
}

// workloadOf reads a pod's owners, unless that was done since a time.
func (in *Intake) workloadOf(ctx context.Context, p *corev1.Pod, since time.Time) (workload.Workload, error) {
	w, err := in.Owners.Of(ctx, p, since)
	if len(in.split) > 0 && in.split[scope(w)] {
		w.Gang = w.Gang.Split()
	}
	return w, err
}

// assignGroup adds a pod to its group, and returns that group's name. It returns "" if the pod cannot be
// queued yet; the next resync tries again.
func (in *Intake) assignGroup(ctx context.Context, p *corev1.Pod) string {
	if in.groupOf[p.UID] != "" {
		return in.groupOf[p.UID]
	}
	p, err := in.countClaims(ctx, p)
	if err != nil { // the log has it once for all such pods
		in.recordEvent(p, "is waiting, because "+err.Error())
		return ""
	}
	if podinfo.GPUsOf(p) == nil {
		in.ungateUnqueued(ctx, p, "was left to kube-scheduler, because it claims no GPUs")
		return ""
	}
	if why := in.Nodes.WhyBlocked(p); why != "" { // the next resync looks again
		in.recordEvent(p, "is not queued yet, because "+why)
		return ""
	}
	w, err := in.workloadOf(ctx, p, time.Now().Add(-ownerMaxAge))
	if err != nil {
		in.Log.Warn("cannot queue a gated pod yet", "pod", p.Namespace+"/"+p.Name, "err", err)
		in.recordEvent(p, "is not queued yet: "+err.Error())
		return ""
	}
	if w.Unreadable != "" {
		in.recordEvent(p, "is never preempted, and no GPUs are held for its replacement, because gpupool may not read its owner "+w.Unreadable+
			": allow get in the ClusterRole gpupool. If it needs other pods to run, set the annotation "+workload.AnnotationGang)
	}
	name := in.recoveredName(w, p)
	if p.Spec.NodeName != "" { // It runs already, so it waits for no other pod.
		w.Gang.Staggered, name = false, ""
	}
	if name == "" {
		name = groupName(w, p)
	}
	g := in.group(name)
	g.Workload = w
	g.sample = p
	g.arrived = time.Now()
	g.free = append(g.free, p)
	in.groupOf[p.UID] = name
	in.scopeOf[p.UID] = scope(w)
	return name
}

// nextSize is the number of members of a group's next task, or 0 if its free pods must wait for more.
func (in *Intake) nextSize(name string, g *group) int {
	size, free := g.Gang.Size, len(g.free)
	switch {
	case free == 0:
		return 0
	case g.singly, g.Gang.Guessed && len(g.tasks) > 0, g.free[0].Spec.NodeName != "":
		return 1
	case g.Gang.Cohort && time.Since(g.arrived) < cohortWait:
		return 0
	case g.Gang.Cohort:
		return free
	case g.Gang.Elastic, !g.Gang.Declared && size > 1 && len(g.tasks) > 0: // Pods that the existing tasks cover do not count again.
		size = max(1, size-in.placesIn(g))
	}
	switch {
	case free >= size || podinfo.IsStaggered(name) && !g.shrunk:
		return size
	case g.shrunk:
		return free
	}
	return 0
}

// placesIn counts the places in a group's tasks.
func (in *Intake) placesIn(g *group) (n int) {
	for _, k := range g.tasks {
		places, _ := in.Pods.Places(k.TaskPods)
		n += places
	}
	return n
}

// submitGroups gives the free pods of groups to their incomplete tasks, and submits tasks for the rest.
func (in *Intake) submitGroups(ctx context.Context, names []string) {
	var created []*podTask
	var specs []work.Spec
	for _, name := range names {
		g := in.groups[name]
		delete(in.settling, name)
		if g == nil {
			continue
		}
		in.fillVacancies(ctx, g)
		if in.Visits.IsAway(g.UID) || time.Since(g.refused) < in.retryPause {
			continue
		}
		for {
			k, s := in.nextTask(name, g)
			if k == nil {
				break
			}
			created = append(created, k)
			specs = append(specs, s)
			g.tasks = append(g.tasks, k)
		}
		g.singly, g.shrunk = false, false
		if g.Gang.Cohort && len(g.free) > 0 {
			in.settling[name] = true
		}
	}
	if len(created) == 0 {
		return
	}
	if err := in.defineNodeSets(ctx); err != nil { // then Submit fails too
		in.Log.Warn("cannot record which nodes some pods select", "err", err)
	}
	for i, x := range in.q.Submit(ctx, specs) {
		created[i].Task = x.Task
		in.recordSubmission(created[i], x.Err)
	}
	for _, name := range names {
		if g := in.groups[name]; g != nil {
			g.tasks = slices.DeleteFunc(g.tasks, func(k *podTask) bool { return k.Task == 0 })
		}
	}
	created = slices.DeleteFunc(created, func(k *podTask) bool { return k.Task == 0 })
	created = created[max(0, len(created)-explainAtOnce+in.explainedNew):]
	in.explainedNew += len(created)
	in.explain(created)
}

// nextTask takes the pods of a group's next task from its free ones. It returns nil if there is none.
func (in *Intake) nextTask(name string, g *group) (*podTask, work.Spec) {
	size := in.nextSize(name, g)
	isVacating := func(k *podTask) bool { return in.Pods.IsVacating(k.TaskPods) }
	if size == 0 || g.Gang.Size > 1 && slices.ContainsFunc(g.tasks, isVacating) { // the free pod may be the replacement
		return nil, work.Spec{}
	}
	pods := g.free[:min(size, len(g.free))]
	b := in.Nodes.BasisOf(pods)
	s, err := in.taskOf(name, g.Workload, size, pods...)
	if err != nil {
		in.refuse(pods, err)
		return nil, s
	}
	s.Hold = in.Evictor.TakeStopped(g.UID)
	k := &podTask{TaskPods: members.NewTaskPods(site.Adopted{Name: name, Members: size, Request: s.Request, Queued: true, Loose: s.Loose}, pods), basis: b, submitted: time.Now()}
	g.free = g.free[len(pods):]
	return k, s
}

// recordSubmission notes a new task, or tells its pods why it was rejected. The next resync tries those again.
func (in *Intake) recordSubmission(k *podTask, err error) {
	g := in.groups[k.Name]
	refused, is := errors.AsType[*work.Error](err)
	g.large = is && refused.Code == work.CodeImpossible
	tooLarge := k.Members > 1 && is && (g.large || refused.Code == work.CodeLimit)
	g.refused = time.Time{}
	if err == nil {
		k.nextDispatch = time.Now().Add(localWait)
		in.Pods.Add(k.TaskPods)
		return
	}
	pods, _ := in.Pods.GatedPodsOf(k.TaskPods)
	switch {
	case tooLarge && g.Gang.Uneven(): // the request was for more than its pods need
		in.split[scope(g.Workload)] = true
		for _, p := range pods {
			delete(in.groupOf, p.UID)
			in.Pods.Regroup(p)
		}
	case tooLarge && g.Gang.Loose(): // that they belong together was only a guess
		g.free = append(g.free, pods...)
		g.singly = true
		in.settling[k.Name] = true
	default:
		g.free = append(g.free, pods...)
		g.refused = time.Now()
		in.retryPause += time.Duration(len(pods)) * refusedPause
		in.refuse(pods, err)
	}
}

func (in *Intake) refuse(pods []*corev1.Pod, err error) {
	for _, p := range pods {
		in.recordEvent(p, "cannot be queued: "+err.Error())
	}
}

// fillVacancies gives the free pods of a group to its tasks that lack some. In a rollout of gangs, the newest task
// comes first: the vacancies of older ones are about to be given up.
func (in *Intake) fillVacancies(ctx context.Context, g *group) {
	g.free = slices.DeleteFunc(g.free, func(p *corev1.Pod) bool { return !in.Pods.IsGated(p.UID) })
	slices.SortFunc(g.free, func(a, b *corev1.Pod) int { return a.CreationTimestamp.Compare(b.CreationTimestamp.Time) })
	tasks := g.tasks
	if g.Gang.Staggered {
		tasks = slices.SortedFunc(slices.Values(tasks), func(a, b *podTask) int { return cmp.Compare(b.Task, a.Task) })
	}
	var whole []*podTask
	for _, k := range tasks {
		if len(g.free) > 0 || k.Loose {
			g.free = in.Pods.Fill(ctx, k.TaskPods, g.free)
		}
		if k.incompleteSince.IsZero() {
			continue
		}
		_, vacant := in.Pods.Places(k.TaskPods)
		if _, enough := in.Pods.GatedPodsOf(k.TaskPods); enough || !vacant {
			whole = append(whole, k)
		}
	}
	if in.Visits.IsAway(g.UID) { // Its tasks stay on hold until the job returns.
		return
	}
	for _, k := range whole {
		in.refreshRequest(ctx, g.Gang, k)
		if in.q.Hold(ctx, k.Task, false) == nil || !k.Queued {
			k.incompleteSince, k.held = time.Time{}, false
		}
	}
}
