// Package members tracks each pod from the scheduling gate to its end: which task it belongs to, which member (pod
// slot) of the task it is, and how that member has exited. A pod is either created by gpupool or adopted from another
// controller, such as a Job. The package calls no API server.
package members

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Table tracks gated pods, their tasks, and the pod of each member that the scheduler has started. One lock guards all
// three, because ungating moves a pod to a member atomically. The informer, the runner and the intake (the loop that
// turns gated pods into tasks) share the table.
// Lock order: Table, then Inventory.
type Table struct {
	installation, namespace string
	nodes                   *inventory.Inventory
	callbacks               Callbacks

	mu                   sync.Mutex
	initialListDone      bool                                 // the first list of pods is complete
	gated                map[types.UID]*corev1.Pod            // waiting to be placed
	hidden               map[types.UID]*corev1.Pod            // gated, but about to be deleted; see Hide
	resourceClaimGPUs    map[types.UID]podinfo.ClaimedGPUs    // the GPUs of gated pods' ResourceClaims
	gatedOrMemberPods    map[types.UID]bool                   // excludes deleted pods
	controllerPods       map[string]map[types.UID]*corev1.Pod // by namespace: owned GPU pods, unless failed or deleted
	boundPodsWithoutTask map[types.UID]*corev1.Pod            // GPU pods that are bound to a node, and are in no task
	managedNamespaces    map[string]bool                      // see SetManaged
	tasks                map[work.TaskID]*TaskPods
	members              map[runner.ID]*member
	ended                []string // ended pods that are kept for their output, the oldest first

	queue   site.Queue // nil until the intake runs
	pending Changes
	changed chan struct{} // closed and replaced when a gated pod or a task changes
}

// Callbacks are the table's callbacks. They are called with its lock held, and must not block.
type Callbacks struct {
	// OnlySidecarsLeft must have one of gpupool's own pods deleted, whose command has ended.
	OnlySidecarsLeft func(*corev1.Pod)
	TaskEnded        func(work.TaskID)                  // none of the task's members runs any more
	NodeFault        func(p *corev1.Pod, why string)    // an adopted pod has failed because of its node
	StartReplacement func(context.Context, runner.Spec) // a gated pod should start as the replacement of a member's failed pod
}

// NewTable returns an empty table. namespace is where this gpupool installation creates its own pods.
func NewTable(installation, namespace string, nodes *inventory.Inventory, callbacks Callbacks) *Table {
	return &Table{
		installation:         installation,
		namespace:            namespace,
		nodes:                nodes,
		callbacks:            callbacks,
		changed:              make(chan struct{}),
		boundPodsWithoutTask: map[types.UID]*corev1.Pod{},
		gated:                map[types.UID]*corev1.Pod{},
		hidden:               map[types.UID]*corev1.Pod{},
		resourceClaimGPUs:    map[types.UID]podinfo.ClaimedGPUs{},
		gatedOrMemberPods:    map[types.UID]bool{},
		controllerPods:       map[string]map[types.UID]*corev1.Pod{},
		tasks:                map[work.TaskID]*TaskPods{},
		members:              map[runner.ID]*member{},
	}
}

// MarkListed notes that the watch has delivered all pods that existed when it began.
func (t *Table) MarkListed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.initialListDone = true
}

// Observe records the latest state of a pod.
func (t *Table) Observe(p *corev1.Pod, gone bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.hidden[p.UID] != nil && !gone && podinfo.IsGated(p) {
		t.hidden[p.UID] = p
		return
	}
	delete(t.hidden, p.UID)
	t.updateControllerPods(p, gone)
	t.update(p, gone)
}

// update records the latest state of a pod. The caller holds the lock.
func (t *Table) update(p *corev1.Pod, gone bool) {
	id, ours := t.MemberIDOf(p)
	stillGated := t.updateGate(p, gone, ours)
	switch {
	case stillGated, !ours: // There is no member to update.
	case p.Labels[podinfo.LabelEnded] != "" && p.Namespace == t.namespace: // In other namespaces the label is not gpupool's.
		t.updateEnded(id, podinfo.FullName(p), gone)
	default:
		t.updateMember(id, p, gone)
	}
}

// updateEnded tracks the ended pods that are kept for their output.
func (t *Table) updateEnded(id runner.ID, name string, gone bool) {
	delete(t.members, id)
	if i := slices.Index(t.ended, name); i < 0 && !gone {
		t.ended = append(t.ended, name)
	} else if i >= 0 && gone {
		t.ended = slices.Delete(t.ended, i, i+1)
	}
}

// updateMember applies a pod event to the pod's member. It ignores stale events, records the pod, and decides whether
// the member has ended. gone is true if the pod was deleted.
//
// If gpupool created the pod, the member ends when the pod does. An adopted member can outlive its pod: it then waits
// for a replacement, with podMissingSince set and exit still nil.
func (t *Table) updateMember(id runner.ID, p *corev1.Pod, gone bool) {
	adopted := p.Annotations[podinfo.AnnotationAdopted] != ""
	m, exit := t.members[id], exitOf(p, adopted)
	switch {
	case m == nil && (gone || exit != nil && t.initialListDone):
		// This is a late event for a member that Forget has dropped. An ended pod in the first list is not ignored,
		// because it may have ended while the server was down.
		return
	case m == nil: // This is the member's first pod.
		m = &member{updated: make(chan struct{}), startedAt: time.Now()}
		t.members[id] = m
	case m.exit != nil: // An exit is final.
		return
	case m.pod != nil && m.pod.UID != p.UID && (m.podMissingSince.IsZero() || gone || exit != nil):
		// This is an earlier pod of the member. Only a live pod can take over, and only while the member waits for one.
		return
	}

	if m.pod == nil || m.pod.UID != p.UID {
		m.podMissingSince = time.Time{}
		m.startedAt = time.Now()
	}
	m.pod = p
	m.resyncsUnobserved = 0 // The pod has been observed.

	// Decide whether the member has ended. Exit code 0 is not a success if someone else deleted the pod first.
	exitedCleanly := exit != nil && exit.Code == 0 && !exit.KilledExternally
	if exitedCleanly && !m.stopRequested && podinfo.DeletedBefore(p, exit.Ended) {
		exit.LostReason = cmp.Or(exit.LostReason, "its pod was deleted")
	}
	if adopted {
		exit = t.updateAdoptedMember(id, m, exit, gone)
	} else {
		exit = t.exitAfterSidecars(m, exit, gone)
	}
	m.exit = exit
	// A pod that was deleted without an exit status ends its member, unless a replacement is expected.
	if exit == nil && gone && (!adopted || m.podMissingSince.IsZero()) {
		m.exit = &runner.Exit{LostReason: "its pod was deleted", Ended: time.Now()}
		if m.stopRequested {
			m.exit = &runner.Exit{Code: 143, Signal: "SIGTERM", Ended: time.Now()}
		}
	}

	if m.exit != nil && adopted && m.isInPodGroup() {
		t.end(id, m, m.exit)
	} else if m.exit != nil {
		t.memberEnded(id, m)
	}
	if m.exit == nil && p.Spec.NodeName != "" {
		t.nodes.AssignIfUnknown(id.Owner(), inventory.Assignment{Host: p.Spec.NodeName, GPUs: deviceIDs(p)})
	}
	m.notify()
}

// exitAfterSidecars holds back the exit of one of gpupool's own pods until its sidecars have ended too, because
// Kubernetes counts its GPUs as used until then.
func (t *Table) exitAfterSidecars(m *member, exit *runner.Exit, gone bool) *runner.Exit {
	if gone || podinfo.IsTerminal(m.pod) || !podinfo.IsTerminal(podinfo.WithoutSidecars(m.pod)) {
		return cmp.Or(m.commandExit, exit)
	}
	if m.commandExit == nil {
		m.commandExit = exit
		t.callbacks.OnlySidecarsLeft(m.pod)
	}
	return nil
}

// updateAdoptedMember returns the exit of an adopted member, or nil while its pod runs or will be replaced. It notifies
// the intake if the pod is gone, or did not get its assigned node.
func (t *Table) updateAdoptedMember(id runner.ID, m *member, exit *runner.Exit, gone bool) *runner.Exit {
	p := m.pod
	hadPod := m.podMissingSince.IsZero()
	if !podinfo.CannotBind(p) {
		m.unschedulableSince = time.Time{}
	} else if m.unschedulableSince.IsZero() {
		m.unschedulableSince = time.Now()
	}
	wasInterrupted := m.stopRequested || podinfo.IsDisrupted(p) || podinfo.NodeFault(p) != ""
	if (exit != nil || gone) && hadPod && wasInterrupted && p.Status.StartTime != nil && t.queue != nil {
		t.pending.Interrupted = append(t.pending.Interrupted, p.Annotations[podinfo.AnnotationAdopted])
	}
	exit = m.adoptedExit(exit, gone)
	switch {
	case hadPod && !m.podMissingSince.IsZero(): // adoptedExit has just begun the wait for a replacement.
		if reason := podinfo.NodeFault(p); reason != "" && !gone && !podinfo.IsDisrupted(p) {
			t.callbacks.NodeFault(p, reason)
		}
		t.vacate(id.TaskID(), id.Member, p.UID)
		t.enqueueReconcile(p)
	case exit == nil && m.isMisplaced():
		t.pending.Misplaced = true
		t.notify()
	}
	return exit
}

// MemberIDOf returns the member that a pod runs, if the pod belongs to this installation.
func (t *Table) MemberIDOf(p *corev1.Pod) (id runner.ID, ours bool) {
	installation, text, _ := strings.Cut(p.Annotations[podinfo.AnnotationMemberID], "/")
	if installation != t.installation {
		return id, false
	}
	return runner.ParseID(text)
}

// endIfPodMissing ends a member that is waiting for a replacement pod. The caller holds the lock.
func (t *Table) endIfPodMissing(id runner.ID, m *member) {
	if m.exit == nil && !m.podMissingSince.IsZero() {
		t.end(id, m, cmp.Or(m.lastExit, &runner.Exit{LostReason: "its pod was deleted", Ended: time.Now()}))
	}
}

// end sets the exit of a member that has no pod. The caller holds the lock.
func (t *Table) end(id runner.ID, m *member, exit *runner.Exit) {
	if !m.stopRequested && t.gangContinuesWithout(id) { // Report success, because a failure would end or requeue the whole task.
		exit = &runner.Exit{Ended: time.Now()}
	}
	m.exit = exit
	m.notify()
	t.memberEnded(id, m)
}

// gangContinuesWithout reports whether a gang keeps running without the given member. That requires another member with
// a live pod. The gang must be one that gpupool only inferred, since its pods may be independent, or one of Kueue's pod
// groups, whose user replaces a pod that has failed.
func (t *Table) gangContinuesWithout(id runner.ID) bool {
	task := t.tasks[id.TaskID()]
	if task == nil || !task.Inferred && !t.members[id].isInPodGroup() {
		return false
	}
	other := id
	for other.Member = range task.Members { // Step other through all members of the task.
		if m := t.members[other]; other != id && m.hasPod() && m.pod.DeletionTimestamp == nil {
			return true
		}
	}
	return false
}

// memberEnded marks a member that has succeeded as needing no replacement pod, and calls TaskEnded once all members
// have ended. The caller holds the lock.
func (t *Table) memberEnded(id runner.ID, m *member) {
	if x := m.exit; x.Code == 0 && x.LostReason == "" && !x.KilledExternally {
		t.markSucceeded(id)
	}
	task := id.TaskID()
	if k := t.tasks[task]; k != nil {
		for id.Member = range k.Members { // Step id through all members of the task.
			if m := t.members[id]; m.isLive() {
				return
			}
		}
	}
	t.callbacks.TaskEnded(task)
}
