// Package intake turns gated pods into tasks of the engine, and keeps the two in step: gangs, replacement pods,
// start timeouts, events, and requests to a cluster autoscaler.
// Every five seconds it compares all its pods with their tasks.
package intake

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/utilisation"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// podTask is the intake's state for one task.
type podTask struct {
	*members.TaskPods
	incompleteSince time.Time // since when a pod is missing; zero: none is
	held            bool      // it is on hold meanwhile
	explainedAt     time.Time // when its pods were last told why they are queued
	submitted       time.Time // zero if it was recovered from the journal

	basis inventory.Basis // of its request

	nextDispatch  time.Time     // when a neighbour cluster may be tried for it
	dispatchPause time.Duration // between two such tries
}

// Parts are the intake's dependencies and options.
type Parts struct {
	API       *kubeapi.Client
	Nodes     *inventory.Inventory
	Pods      *members.Table
	Binder    *podctl.Binder
	Evictor   *podctl.Evictor
	Owners    *workload.Owners
	Visits    *multicluster.Visits
	Exporters *utilisation.Exporters
	UpdatePod func(p *corev1.Pod, gone bool)           // feeds all components, as the watch does
	Disown    func(context.Context, *corev1.Pod) error // takes a running pod out of its task
	Log       *slog.Logger

	Namespace, Installation string
	NewGPUs                 int           // that queued pods may ask a cluster autoscaler for
	StartTimeout            time.Duration // for all pods of a task to run
	WithoutDRA              bool          // the cluster does not serve resource.k8s.io/v1
}

// Intake submits tasks for gated pods, and keeps tasks and pods in step. It runs in one goroutine, which
// alone uses its fields.
type Intake struct {
	Parts
	q                  site.Queue
	groups             map[string]*group
	groupOf            map[types.UID]string
	scopeOf            map[types.UID]string // of present pods whose owners have been read
	settling           map[string]bool      // groups whose cohort may still grow
	split              map[string]bool      // scopes of uneven gangs that cannot be placed as one task
	lastEvent          map[types.UID]string // the text of each gated pod's last event
	events             chan podEvent        // waiting to be sent
	explainedNew       int                  // tasks that were explained on arrival since the last tick
	annotations        map[string]string    // what was last written on the server's ServiceAccount, by annotation
	placeholdersSynced bool                 // no placeholder pod is left
	retryPause         time.Duration        // between two submissions of a rejected group
	round              int                  // counts resyncs
	readsLeft          int                  // of the owners of incomplete gangs, until the next resync

	templates   map[string]podinfo.ClaimedGPUs // claims and their templates, as read since the last resync
	nodeSets    map[string][]string            // those that the latest requests name; see defineNodeSets
	budgetsRead time.Time
	unlabelled  map[string]bool             // namespaces that were managed, and whether they have lost their label
	troubled    map[work.TaskID]site.Status // as last reported
}

// New returns an intake that submits to a queue.
func New(parts Parts, q site.Queue) *Intake {
	return &Intake{
		Parts: parts, q: q, groups: map[string]*group{}, groupOf: map[types.UID]string{}, lastEvent: map[types.UID]string{},
		scopeOf: map[types.UID]string{}, settling: map[string]bool{}, split: map[string]bool{}, unlabelled: map[string]bool{},
		events: make(chan podEvent, maxPendingEvents), annotations: map[string]string{}, templates: map[string]podinfo.ClaimedGPUs{}, nodeSets: map[string][]string{},
	}
}

const (
	// readsPerResync bounds the owners of incomplete gangs, and the pods, that one resync reads from the API server.
	readsPerResync = 20
	// refusedPause is added to Intake.retryPause for each rejected pod, so that retries cost little however many there are.
	refusedPause = 5 * time.Millisecond
	// resyncEvery is how often all pods are compared with all tasks.
	resyncEvery = 5 * time.Second
	// replacementWait is how long a task waits for a pod that its controller has not created yet.
	replacementWait = 20 * time.Second
	// jobReplacementWait is the same for a Job, which backs off for up to ten minutes.
	jobReplacementWait = 15 * time.Minute
)

// Run queues pods until ctx ends. Its other goroutines are counted in wait.
func (in *Intake) Run(ctx context.Context, wait *sync.WaitGroup) {
	if in.Visits.Start(ctx, wait, func(p *corev1.Pod, what string) { in.queueEvent(p, what) }) != nil {
		return // ctx has ended
	}
	known := map[string]bool{}
	for _, pods := range in.Pods.Open(in.q) {
		g, k := in.group(pods.Name), &podTask{TaskPods: pods}
		if k.Queued && !k.Stopped { // The previous server may have put it on hold.
			k.incompleteSince = time.Now()
		}
		g.tasks = append(g.tasks, k)
		known[g.Path] = true
	}
	for _, path := range workload.SuspendableCollections() { // An earlier installation may have left suspended jobs, which have no pods.
		if _, err := in.Evictor.ResumeAll(ctx, path, known); err != nil {
			in.Log.Warn("jobs suspended by another gpupool installation may stay suspended", "kind", path, "err", err)
		}
	}
	wait.Go(func() { in.sendEvents(ctx) })
	in.publish(ctx)
	tick, resynced := time.NewTicker(explainTick), time.Now()
	defer tick.Stop()
	for ctx.Err() == nil {
		x := in.Pods.TakeChanges()
		if x.Misplaced {
			in.followBindings(ctx)
		}
		in.admitArrivals(ctx, x.Arrived)
		in.handleDepartures(ctx, x.Departed)
		if len(x.Arrived)+len(x.Departed) > 0 {
			continue
		}
		select {
		case <-ctx.Done():
		case <-x.Next:
		case <-tick.C:
			if time.Since(resynced) >= resyncEvery {
				in.publish(ctx)
				in.resync(ctx)
				queued := in.queuedGangs()
				in.syncPlaceholders(ctx, queued)
				in.resizeFraction(ctx, queued)
				in.dispatchToNeighbours(ctx)
				resynced = time.Now()
			}
			in.explainedNew = 0
			in.submitGroups(ctx, slices.Sorted(maps.Keys(in.settling)))
			if !in.Binder.IsBusy() { // in a burst, the API server's time is better spent on pods that can start
				in.explain(in.dueForExplanation())
			}
		}
	}
}

// admitArrivals queues newly gated pods, the oldest first.
func (in *Intake) admitArrivals(ctx context.Context, fresh []*corev1.Pod) {
	slices.SortStableFunc(fresh, func(a, b *corev1.Pod) int { return a.CreationTimestamp.Compare(b.CreationTimestamp.Time) })
	var groups []string
	seen := map[string]bool{"": true}
	for _, p := range fresh {
		if name := in.assignGroup(ctx, p); !seen[name] {
			groups = append(groups, name)
			seen[name] = true
		}
	}
	if len(groups) > 0 {
		in.followBudgets(ctx)
	}
	in.submitGroups(ctx, groups)
}

// handleDepartures reconciles the tasks of pods that are gone at once, since others may wait for their GPUs.
func (in *Intake) handleDepartures(ctx context.Context, gone []*corev1.Pod) {
	groups := map[string]bool{}
	for _, p := range gone {
		if name := cmp.Or(in.groupOf[p.UID], p.Annotations[podinfo.AnnotationAdopted]); in.groups[name] != nil {
			groups[name] = true
		}
	}
	if len(groups) > 0 {
		in.reconcileGroups(ctx, slices.Sorted(maps.Keys(groups)))
	}
}

// ungateUnqueued ungates a pod without queueing it.
func (in *Intake) ungateUnqueued(ctx context.Context, p *corev1.Pod, why string) {
	if o := metav1.GetControllerOf(p); o != nil && in.Visits.IsAway(o.UID) { // It is ungated when its job returns.
		return
	}
	err := in.Binder.RemoveGate(ctx, p)
	if err == nil {
		in.recordEvent(p, why)
	} else if kubeapi.StatusCode(err) != http.StatusNotFound {
		in.Log.Warn("cannot ungate a pod yet", "pod", p.Namespace+"/"+p.Name, "err", err)
	}
}
