package intake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A task keeps the place of a missing pod only for as long as its controller will create another. That is judged by
// comparing the pods that exist with the number that the owner wants.

// rolloutWait is how long a gang of a rollout may wait for room beside the pods that it replaces.
const rolloutWait = 10 * time.Second

// looseWait is how long a loose gang waits for pods that a ResourceQuota holds back, or for GPUs that no pod's end
// will free. Its pods then start as they would without gpupool.
const looseWait = 20 * time.Second

// outlook predicts whether a group's owner will create more pods.
type outlook struct {
	state   workload.State
	counted bool // the owner has a desired number of pods
	surplus int  // the pods that exist, less that number
}

func (o *outlook) hasAllPods() bool { return o.counted && o.surplus >= 0 }

// outlookOf reads a group's owners, once for all its tasks, which may be thousands. It resumes an owner that gpupool
// has suspended. What cannot be read counts as active.
func (in *Intake) outlookOf(ctx context.Context, g *group) *outlook {
	if g.outlook != nil {
		return g.outlook
	}
	o, began := &outlook{}, time.Now()
	g.outlook = o
	if g.Path == "" {
		o.state = workload.Failed
		return o
	}
	top, err := in.Owners.Read(ctx, g.Workload)
	if err != nil {
		return o
	}
	o.state = top.State()
	if o.state != workload.Active {
		return o
	}
	if field := top.ResumeField(); field != nil {
		if err := in.Evictor.Suspend(ctx, g.Path, field, false); err != nil {
			in.Log.Warn("cannot resume a preempted job yet", "job", g.Path, "err", err)
		}
		return o
	}
	if g.sample == nil {
		return o
	}
	if w, err := in.workloadOf(ctx, g.sample, began); err == nil && w.UID == g.UID {
		g.Workload = w
		o.counted = w.Gang.Wanted != workload.Unknown
		o.surplus = in.countPods(ctx, g) - w.Gang.Wanted
	}
	if !o.counted || o.surplus != 0 {
		g.settled = time.Time{}
	} else if g.settled.IsZero() {
		g.settled = began
	}
	return o
}

// countPods counts the pods in a group's scope. A gated pod counts only once it has had its chance to fill a vacancy.
func (in *Intake) countPods(ctx context.Context, g *group) (n int) {
	if g.Gang.Wanted == workload.Unknown {
		return 0
	}
	own := scope(g.Workload)
	for _, p := range in.Pods.PresentIn(g.sample.Namespace) {
		if podinfo.IsTerminal(p) && !g.Gang.RunsOnce {
			continue
		}
		if in.scopeOf[p.UID] == "" && !podinfo.IsGated(p) { // it started before this server did
			if w, err := in.workloadOf(ctx, p, time.Time{}); err == nil {
				in.scopeOf[p.UID] = scope(w)
			}
		}
		if in.scopeOf[p.UID] == own {
			n++
		}
	}
	return n
}

// pruneScopes forgets pods and gangs that are gone.
func (in *Intake) pruneScopes() {
	present, owners := in.Pods.AllPresent(), map[string]bool{}
	for _, g := range in.groups { // order: a set
		owners[string(g.UID)] = true
	}
	maps.DeleteFunc(in.scopeOf, func(uid types.UID, _ string) bool { return !present[uid] })
	maps.DeleteFunc(in.split, func(s string, _ bool) bool { uid, _, _ := strings.Cut(s, "/"); return !owners[uid] })
}

// isAbandoned reports whether a pod that has been missing since a time will not be replaced. A queued task holds
// nothing, so it waits long for an owner that says how many pods it wants, or for one that is just being resumed.
func (in *Intake) isAbandoned(ctx context.Context, g *group, since time.Time, queued bool) bool {
	o, patience := in.outlookOf(ctx, g), replacementWait
	if g.BacksOff() || queued && (o.counted || g.SuspendField != nil) {
		patience = jobReplacementWait
	}
	return o.state != workload.Active || o.hasAllPods() || g.Unreadable != "" && !g.Gang.Declared || time.Since(since) > patience
}

// submitShrunk submits the gangs that have all pods that their owners want, but fewer than their size: some have
// completed, or started before gpupool was installed. It tells the other incomplete gangs what they wait for.
func (in *Intake) submitShrunk(ctx context.Context) {
	var names []string
	for name, g := range in.groups { // order: any; the others come next time
		if n := len(g.free); n == 0 || n >= g.Gang.Size || g.Gang.Elastic && in.placesIn(g) >= g.Gang.Size || podinfo.IsStaggered(name) {
			continue
		}
		in.readsLeft--
		if g.Gang.Guessed && time.Since(g.arrived) > looseWait || in.readsLeft >= 0 && in.outlookOf(ctx, g).hasAllPods() {
			g.shrunk = true
			names = append(names, name)
		} else if g.refused.IsZero() {
			for _, p := range g.free {
				in.recordEvent(p, fmt.Sprintf("is waiting for its gang: %d of %d pods exist", len(g.free), g.Gang.Size))
			}
		}
	}
	in.submitGroups(ctx, names)
}

// holdIfIncomplete puts a queued task on hold while it lacks pods, and ends it if they will not come. Only a queued
// task can be held, so one that has just started is left alone.
func (in *Intake) holdIfIncomplete(ctx context.Context, g *group, k *podTask) {
	pods, enough := in.Pods.GatedPodsOf(k.TaskPods)
	if enough {
		if k.Loose && !k.Held && time.Since(g.arrived) > looseWait && in.Nodes.FitsPartially(pods[0], k.Members) {
			in.breakUp(ctx, g, k, true)
		} else {
			in.unblockRollout(ctx, g, k, len(pods))
		}
		return
	}
	if !k.held && in.q.Hold(ctx, k.Task, true) != nil {
		return
	}
	k.held = true
	in.Pods.VacateUngated(k.TaskPods)
	if k.incompleteSince.IsZero() {
		k.incompleteSince = time.Now()
	}
	if k.Loose && len(pods) > 0 && time.Since(g.arrived) > looseWait || in.isAbandoned(ctx, g, k.incompleteSince, true) {
		in.cancelAbandoned(ctx, k)
	}
}

// unblockRollout breaks up a queued gang that is reserved for pods that will not come, or that waits for the GPUs of the
// pods that it replaces. Those end only once its own are ready, so its pods must start one by one, as without gpupool.
func (in *Intake) unblockRollout(ctx context.Context, g *group, k *podTask, pods int) {
	if !podinfo.IsStaggered(k.Name) || k.Members == 1 || time.Since(k.submitted) < rolloutWait || pods == k.Members && !g.Gang.Declared {
		return
	}
	if o := in.outlookOf(ctx, g); o.hasAllPods() && (pods < k.Members || o.surplus > 0) {
		in.breakUp(ctx, g, k, o.surplus > 0)
	}
}

// breakUp cancels a queued gang. Its pods are queued again, together or singly.
func (in *Intake) breakUp(ctx context.Context, g *group, k *podTask, singly bool) {
	if in.q.Cancel(ctx, k.Task) == nil {
		g.singly, g.shrunk = singly, true
		in.forgetTask(g, k)
		k.Task = 0
	}
}

// reconcileMembers handles the vacancies of a placed task. A member without a pod keeps its GPUs until there is a
// replacement, or until its controller will create none.
func (in *Intake) reconcileMembers(ctx context.Context, g *group, k *podTask) {
	vacant, occupied, sample := in.Pods.VacanciesOf(ctx, k.TaskPods)
	g.sample = cmp.Or(g.sample, sample)
	for id, v := range vacant { // order: the iterations are independent
		switch {
		case v.Awaited && occupied:
			in.outlookOf(ctx, g)
			if !g.settled.IsZero() && time.Since(g.settled) >= resyncEvery {
				in.Pods.Release(id, &runner.Exit{})
			}
		case v.Crashed && g.BacksOff() && (k.Loose || !occupied) && (in.Pods.CountGated() > 0 || time.Since(v.Since) > replacementWait):
			in.Pods.Release(id, nil) // The back-off grows to minutes, and others can use the GPUs.
		case !in.isAbandoned(ctx, g, v.Since, false):
		case v.Unstarted, !occupied && !v.Failed && (g.outlook.state == workload.Suspended || g.outlook.hasAllPods()):
			in.Pods.Abandon(k.TaskPods)
			in.cancelAbandoned(ctx, k)
			return
		case g.outlook.state == workload.Succeeded, occupied && g.runsOnWithout(v):
			in.Pods.Release(id, &runner.Exit{})
		default:
			in.Pods.Release(id, nil)
		}
	}
}

// runsOnWithout reports whether the rest of a gang is left alone when a member is given up. It is unless the owner
// has failed with that member, or wants a pod that it has not created.
func (g *group) runsOnWithout(v members.Vacancy) bool {
	if g.outlook.state == workload.Active {
		return g.outlook.hasAllPods() || g.Gang.Elastic || g.Gang.Cohort
	}
	return !v.Failed
}

// cancelAbandoned ends a task whose controller creates no more pods for it.
func (in *Intake) cancelAbandoned(ctx context.Context, k *podTask) {
	if in.q.Cancel(ctx, k.Task) == nil {
		in.Log.Info("ending a task, because its controller no longer creates pods", "task", k.Task, "of", k.Name)
	}
}
