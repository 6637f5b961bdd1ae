package intake

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
)

// An explanation is a Kubernetes event that says why a pod is still queued. To limit the API writes, each tick explains
// at most maxExplainedPerTick new tasks and as many older ones, and each task at most once per explainEvery.
const (
	explainTick         = 500 * time.Millisecond
	maxExplainedPerTick = 5
	explainEvery        = time.Minute
)

// dueForExplanation returns the tasks to explain next. Tasks that were never explained come first, newest first,
// because their users may be watching. Those that were explained longest ago follow.
func (in *Intake) dueForExplanation() (due []*podTask) {
	stale := time.Now().Add(-explainEvery)
	for _, g := range in.groups { // map order is irrelevant: they are sorted
		for _, task := range g.tasks {
			// Skip tasks that are not queued, lack pods, or were explained recently.
			isFresh := task.explainedAt.After(stale) && !in.mayBeBlockedByNewServer(task)
			if !task.Queued || !task.incompleteSince.IsZero() || isFresh {
				continue
			}
			// Insert the task in order, and keep only the first maxExplainedPerTick.
			at, _ := slices.BinarySearchFunc(due, task, func(a, b *podTask) int {
				return cmp.Or(a.explainedAt.Compare(b.explainedAt), cmp.Compare(b.Task, a.Task))
			})
			due = slices.Insert(due, at, task)
			due = due[:min(len(due), maxExplainedPerTick)]
		}
	}
	return due
}

// mayBeBlockedByNewServer reports whether a server was submitted since a wide task was explained. That server may have
// passed it, after which no GPUs are reserved for it, whatever its last event says.
func (in *Intake) mayBeBlockedByNewServer(task *podTask) bool {
	isWide := task.Members > 1 || task.Request.GPUs > 1
	return isWide && task.explainedAt.Before(in.serverSubmittedAt)
}

// explain records on gated pods why their tasks are queued.
func (in *Intake) explain(tasks []*podTask) {
	if len(tasks) == 0 {
		return
	}
	ids := make([]work.TaskID, len(tasks))
	for i, task := range tasks {
		ids[i] = task.Task
		task.explainedAt = time.Now()
	}
	reasons := in.q.PendingReasons(ids)
	for _, task := range tasks {
		pods, _ := in.Pods.GatedPodsOf(task.TaskPods)
		if text := in.describeHostShortage(pods); text != "" && !task.Held { // The engine sees only what those pods leave of a node.
			reasons[task.Task] = fmt.Sprintf("queued as task %d: %s", task.Task, text)
		}
		for _, p := range pods {
			if task.obstacle != "" {
				in.recordEvent(p, fmt.Sprintf("queued as task %d, and held until %s", task.Task, task.obstacle))
			} else if text := reasons[task.Task]; text != "" {
				in.recordEvent(p, text+in.describePodRules(task)+in.describeSurge(task, p))
			}
		}
	}
}

// describeSurge returns advice for a Deployment's pod that exceeds its tenant's quota limit. By default, a rolling update
// ends no old pod until a new one is ready, so it would wait forever.
func (in *Intake) describeSurge(task *podTask, p *corev1.Pod) string {
	if g := in.groups[task.Name]; g == nil || g.Ref.Kind != "Deployment" {
		return ""
	}
	_, own := in.q.Headroom(p.Namespace)
	if _, teams := in.q.TeamHeadroom(p.Namespace); min(own, teams) >= max(task.Request.GPUs*1000, task.Request.Milli, task.Request.QuotaOnlyMilli, 1) {
		return ""
	}
	return "; if a rolling update waits for this pod, give the Deployment maxSurge: 0 and maxUnavailable: 1"
}

type podEvent struct {
	pod     *corev1.Pod // nil for an event that is only about its owner
	text    string
	warning bool
	owner   corev1.ObjectReference // if set, the event is recorded there instead of on the pod
}

// ownerEvent identifies an event on the owner of pods.
type ownerEvent struct {
	owner types.UID
	text  string
}

// repeatEventsEvery is less than the hour after which the API server deletes an event.
const repeatEventsEvery = 45 * time.Minute

// maxPendingEvents bounds the events that wait to be sent. A dropped one is recorded again later.
const maxPendingEvents = 1000

// recordEvent queues an event for a gated pod and its owners, unless it repeats the last one.
func (in *Intake) recordEvent(p *corev1.Pod, message string) {
	in.recordOnce(podEvent{pod: p, text: message})
}

func (in *Intake) recordOnce(e podEvent) {
	if in.pods.of(e.pod.UID).lastEvent == e.text {
		return
	}
	for _, owner := range in.ownersOf(e.pod) {
		forOwner := e
		forOwner.owner = owner
		if job := in.jobs.edit(owner.UID); !slices.Contains(job.recentEvents, e.text) {
			if !in.offer(forOwner) {
				return
			}
			job.recentEvents = append(job.recentEvents, e.text)
		}
	}
	if standin.Is(e.pod) || in.offer(e) {
		in.pods.edit(e.pod.UID).lastEvent = e.text
	}
}

// ownersOf returns the objects on which a pod's user looks for its state: its controller and, once that is known, the top
// owner, such as a JobSet or a Deployment.
func (in *Intake) ownersOf(p *corev1.Pod) []corev1.ObjectReference {
	ref := metav1.GetControllerOfNoCopy(p)
	if ref == nil {
		return nil
	}
	owners := []corev1.ObjectReference{{APIVersion: ref.APIVersion, Kind: ref.Kind, Namespace: p.Namespace, Name: ref.Name, UID: ref.UID}}
	if g := in.groups[in.pods.of(p.UID).group]; g != nil && g.Ref.UID != "" && g.Ref.UID != ref.UID {
		owners = append(owners, g.Ref)
	}
	return owners
}

// queueEvent queues an event for sending, and returns false if the buffer is full. Any goroutine may call it.
func (in *Intake) queueEvent(p *corev1.Pod, message string) bool {
	return in.offer(podEvent{pod: p, text: message})
}

func (in *Intake) offer(e podEvent) bool {
	select {
	case in.events <- e:
		return true
	default:
		return false
	}
}

// sendEvents sends the queued events one after another, so that the intake never waits for them.
func (in *Intake) sendEvents(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case w := <-in.events:
			eventType := corev1.EventTypeNormal
			if w.warning {
				eventType = corev1.EventTypeWarning
			}
			object := w.owner
			if object.Name == "" {
				object = kubeapi.ReferenceTo(w.pod)
			} else if w.pod != nil && !standin.Is(w.pod) {
				w.text = "pod " + w.pod.Name + ": " + w.text
			}
			if err := kubeapi.Retry(ctx, func() error { return in.API.RecordEvent(ctx, object, eventType, w.text) }); err != nil {
				in.Log.Debug("cannot record an event", "object", object.Namespace+"/"+object.Name, "err", err)
			}
		}
	}
}
