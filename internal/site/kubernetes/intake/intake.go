// Package intake turns gated pods into tasks of gpupool's scheduling engine, and keeps the two in sync. It handles
// gangs, replacement pods, start timeouts, events, and requests to a cluster autoscaler. Every five seconds a resync
// compares all pods with their tasks.
package intake

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/utilisation"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// podTask is the intake's state for one task.
type podTask struct {
	*members.TaskPods
	incompleteSince time.Time // zero unless a pod is missing
	heldByIntake    bool      // the intake has put the task on hold
	explainedAt     time.Time // when the reason for queueing was last recorded on its pods
	warnedEpoch     uint32    // the last attempt that was told that it borrows
	submitted       time.Time // zero if it was recovered from the journal

	expectsPods bool   // its job has just been resumed, so it is neither held nor ended for lack of pods
	obstacle    string // why it is held although it has all its pods, or ""; see holds.go

	requestInputs inventory.RequestInputs // detects that the resource request is stale

	nextDispatch    time.Time     // when the task may next be offered to another cluster
	dispatchBackoff time.Duration // the interval between offers
}

// Deps are the intake's dependencies and options.
type Deps struct {
	API            *kubeapi.Client
	Nodes          *inventory.Inventory
	Pods           *members.Table
	Binder         *podctl.Binder
	Evictor        *podctl.Evictor
	Owners         *workload.Owners
	RemoteJobs     *multicluster.RemoteJobs
	Exporters      *utilisation.Exporters
	UpdatePod      func(p *corev1.Pod, gone bool)           // feeds all components, as the watch does
	DetachFromTask func(context.Context, *corev1.Pod) error // takes a running pod out of its task
	Superseded     map[work.TaskID]bool                     // recovered tasks whose pods have started since a backup
	WorkerTemplate *corev1.Pod                              // may be nil
	Log            *slog.Logger

	Namespace, Installation string
	MaxScaleUpGPUs          int           // limit on the GPUs that are requested from a cluster autoscaler
	StartTimeout            time.Duration // for all pods of a task to run
	MaxGrace                time.Duration // the longest grace period of a pod that gpupool evicts
	WithoutDRA              bool          // the cluster does not serve resource.k8s.io/v1
}

// Intake submits tasks for gated pods, and keeps tasks and pods in step. It runs in one goroutine, which
// alone uses its fields.
//
// A group is a set of interchangeable pods. A replica group is all the pods that count towards one desired replica
// count of their owner. During a rollout it spans several groups.
type Intake struct {
	Deps
	q      site.Queue
	groups map[string]*group // sets of interchangeable pods, by name
	jobs   records[jobRecord]
	pods   records[podRecord]
	feed   jobFeed
	probes []*probe // under way or waiting, the oldest first

	resyncCount    int           // spreads periodic work over several resyncs
	ownerReadsLeft int           // this resync's remaining budget; see readsPerResync
	retryPause     time.Duration // between two submissions of a rejected group

	// Events.
	events             chan podEvent            // waiting to be sent
	warnedAt           map[ownerEvent]time.Time // for objects of any kind; see warn
	explainedSinceTick int                      // tasks that were explained on arrival since the last tick
	serverSubmittedAt  time.Time                // when a pod that is no batch work was last submitted

	// What was last read from the cluster, or written to it.
	account              accountState
	budgets              budgetState
	rooms                roomState
	claimCache           map[string]podinfo.ClaimedGPUs // claims and their templates, as read since the last resync
	priorityCache        map[string]priorityClass       // by API path, likewise
	publishedAnnotations map[string]string              // on the server's ServiceAccount
	lostManagedLabel     map[string]bool                // namespaces that were managed, and whether they have lost their label
	restoredOutside      map[string]bool                // namespaces; see restoreUnmanagedJobs
	refusedListings      map[string]bool                // by resource; see noteListing
	noPlaceholdersLeft   bool
	lastTurn             map[turn]time.Time // see nextFor
	reservedAt           time.Time          // see syncReservations
	clocksReadAt         time.Time

	// What the engine was last told, or has yet to be.
	nodeSets    map[string][]string      // see defineNodeSets
	podRules    map[string]work.PodRules // by group
	stalled     map[work.TaskID]site.Status
	terminating map[work.TaskID]work.Termination
}

// New returns an intake that submits to a queue.
func New(deps Deps, q site.Queue) *Intake {
	return &Intake{
		Deps:                 deps,
		q:                    q,
		groups:               map[string]*group{},
		jobs:                 records[jobRecord]{},
		pods:                 records[podRecord]{},
		feed:                 jobFeed{wake: make(chan struct{}, 1)},
		priorityCache:        map[string]priorityClass{},
		events:               make(chan podEvent, maxPendingEvents),
		warnedAt:             map[ownerEvent]time.Time{},
		claimCache:           map[string]podinfo.ClaimedGPUs{},
		publishedAnnotations: map[string]string{},
		lostManagedLabel:     map[string]bool{},
		refusedListings:      map[string]bool{},
		lastTurn:             map[turn]time.Time{},
		nodeSets:             map[string][]string{},
		podRules:             map[string]work.PodRules{},
	}
}

const (
	// readsPerResync bounds the owners of incomplete gangs, and the pods, that one resync reads from the API server.
	readsPerResync = 20
	// retryPausePerPod is added to Intake.retryPause for each rejected pod, so that retries cost little however many
	// there are.
	retryPausePerPod = 5 * time.Millisecond
	// resyncEvery is how often all pods are compared with all tasks.
	resyncEvery = 5 * time.Second
	// replacementWait is how long a task waits for a pod that its controller has not created yet.
	replacementWait = 20 * time.Second
	// jobReplacementWait is the same for a Job, which backs off for up to ten minutes.
	jobReplacementWait = 15 * time.Minute
)

// Run queues pods until ctx ends. It adds its background goroutines to wg.
//
// Pod arrivals and departures are handled at once. When none are pending, each tick submits the deferred groups and
// records on gated pods why they are queued. Every resyncEvery, a tick also does the periodic work.
func (in *Intake) Run(ctx context.Context, wg *sync.WaitGroup) {
	if in.RemoteJobs.Start(ctx, wg, func(p *corev1.Pod, message string) { in.queueEvent(p, message) }) != nil {
		return // ctx has ended
	}

	in.syncReruns(ctx)
	in.recoverTasks()
	in.watchJobs(ctx, wg)

	wg.Go(func() { in.sendEvents(ctx) })
	in.publish(ctx) // Tell the admission webhook which GPU resources the cluster has.
	in.syncAccount(ctx)
	in.countDetachedPods(ctx)
	tick := time.Tick(explainTick)
	resynced := time.Now()
	for ctx.Err() == nil {
		changes := in.Pods.TakeChanges()
		if changes.Misplaced { // kube-scheduler bound a pod to another node than gpupool chose.
			in.syncBindings(ctx)
		}
		for _, group := range changes.Interrupted {
			in.noteInterruption(group)
		}
		in.admitArrivals(ctx, changes.Arrived)
		in.handleDepartures(ctx, changes.ToReconcile)
		in.handleJobChanges(ctx)
		in.syncClocks(ctx)
		if len(changes.Arrived)+len(changes.ToReconcile) > 0 {
			continue
		}
		select {
		case <-ctx.Done():
		case <-changes.Next:
		case <-in.feed.wake:
		case <-tick:
			if time.Since(resynced) >= resyncEvery {
				in.runPeriodicWork(ctx)
				resynced = time.Now()
			}
			in.explainedSinceTick = 0
			in.submitGroups(ctx, in.deferredGroups())
			in.syncAllJobs(ctx)
			in.syncSuspensions(ctx)
			in.syncReservations(ctx)
			if !in.Binder.IsBusy() { // in a burst, the API server's time is better spent on pods that can start
				in.explain(in.dueForExplanation())
			}
		}
	}
}

// recoverTasks takes over the tasks that were recovered from the journal.
func (in *Intake) recoverTasks() {
	for _, pods := range in.Pods.StartTracking(in.q) {
		g := in.group(pods.Name)
		task := &podTask{TaskPods: pods}
		if task.Queued && !task.HeldAfterLimit {
			// The previous server may have put the task on hold for a missing pod. Marking the task as incomplete gets
			// that hold released once all its pods are present.
			task.incompleteSince = time.Now()
		}
		g.tasks = append(g.tasks, task)
		if task.LostPodWhileDown {
			in.jobs.edit(g.UID).uncheckedPath = g.Path
		}
	}
}

// runPeriodicWork does what is due every resyncEvery.
func (in *Intake) runPeriodicWork(ctx context.Context) {
	in.syncAccount(ctx)
	in.publish(ctx)
	in.resync(ctx)
	in.advise(ctx)
	queued := in.queuedGangs()
	in.syncPlaceholders(ctx, append(in.queuedWorkers(), queued...))
	in.recreatePodForFreeDevice(ctx, queued)
	in.dispatchToNeighbours(ctx) // Offer queued Jobs to other clusters.
}

// admitArrivals queues newly gated pods, the oldest first.
func (in *Intake) admitArrivals(ctx context.Context, pods []*corev1.Pod) {
	slices.SortStableFunc(pods, func(a, b *corev1.Pod) int { return a.CreationTimestamp.Compare(b.CreationTimestamp.Time) })
	var groups []string
	seen := map[string]bool{"": true} // assignGroup returns "" for a pod that it did not queue.
	for _, p := range pods {
		if name := in.assignGroup(ctx, p); !seen[name] {
			groups = append(groups, name)
			seen[name] = true
		}
	}
	if len(groups) > 0 {
		in.syncDisruptionBudgets(ctx)
	}
	in.submitGroups(ctx, groups)
}

// handleDepartures reconciles the tasks of deleted or failed pods without waiting for a resync, since other tasks may
// be waiting for their GPUs.
func (in *Intake) handleDepartures(ctx context.Context, gone []*corev1.Pod) {
	groups := map[string]bool{}
	for _, p := range gone {
		if name := cmp.Or(in.pods.of(p.UID).group, p.Annotations[podinfo.AnnotationAdopted]); in.groups[name] != nil {
			groups[name] = true
		}
	}
	if len(groups) > 0 {
		in.reconcileGroups(ctx, slices.Sorted(maps.Keys(groups)))
	}
}

// ungateUnqueued ungates a pod without queueing it.
func (in *Intake) ungateUnqueued(ctx context.Context, p *corev1.Pod, message string) {
	if o := metav1.GetControllerOf(p); o != nil && in.RemoteJobs.IsDispatched(o.UID) {
		// The job runs in another cluster, so its local pods stay gated.
		return
	}
	if standin.Is(p) { // The next resync ungates the real pods.
		in.resumeOwnerOf(ctx, p)
		return
	}
	err := in.Binder.RemoveGate(ctx, p)
	if err == nil {
		in.recordEvent(p, message)
	} else if !apierrors.IsNotFound(err) {
		in.Log.Warn("cannot ungate a pod yet", "pod", podinfo.FullName(p), "err", err)
	}
}
