package intake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/utilisation"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// recordingQueue stands in for the engine. It records the calls that change a task, and schedules nothing.
type recordingQueue struct {
	mu         sync.Mutex
	tasks      []site.Adopted
	specs      []work.Spec
	calls      []string
	maxMembers int // Larger gangs are rejected as impossible.
	rejected   []site.Rejected
	protected  map[work.TaskID]bool
	isAtLimit  bool
	obstacles  work.PodObstacles
	kept       []work.TaskID // by budgets

	outranked    []work.TaskID
	hasGuarantee bool
}

func (q *recordingQueue) record(format string, args ...any) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.calls = append(q.calls, fmt.Sprintf(format, args...))
}

func (q *recordingQueue) Submit(_ context.Context, specs []work.Spec) (out []site.Submitted) {
	for _, s := range specs {
		if s.Request.Members > q.maxMembers {
			q.record("reject %d pods", s.Request.Members)
			out = append(out, site.Submitted{Err: work.Errorf(work.CodeImpossible, "too large")})
			continue
		}
		q.record("submit %d pods", s.Request.Members)
		q.specs = append(q.specs, s)
		id := work.TaskID(len(q.specs))
		q.tasks = append(q.tasks, site.Adopted{
			Task: id, Name: s.AdoptedWorkload, Members: s.Request.Members, Request: s.Request, Queued: true, Inferred: s.InferredGang, Tenant: s.Tenant,
			SubPriority: s.SubPriority,
		})
		out = append(out, site.Submitted{Task: id})
	}
	return out
}

func (q *recordingQueue) Hold(_ context.Context, id work.TaskID, on bool) error {
	i := slices.IndexFunc(q.tasks, func(a site.Adopted) bool { return a.Task == id && a.Queued })
	if i < 0 {
		return errors.New("not queued")
	}
	q.tasks[i].Held = on
	q.record("hold %t", on)
	return nil
}

func (q *recordingQueue) Cancel(_ context.Context, id work.TaskID) error {
	q.record("cancel")
	q.tasks = slices.DeleteFunc(q.tasks, func(a site.Adopted) bool { return a.Task == id })
	return nil
}

func (q *recordingQueue) Amend(_ context.Context, _ work.TaskID, r work.Request) error {
	q.record("amend to %s", r)
	return nil
}

func (q *recordingQueue) Rebind(_ context.Context, all []site.Binding) map[work.Owner]site.Part {
	if b := all[0]; b.KeepGPUs != nil {
		q.record("trim to %d", *b.KeepGPUs)
	} else {
		q.record("rebind to %q", b.Host)
	}
	return nil
}

func (q *recordingQueue) SetNodeSets(context.Context, map[string][]string) error {
	q.record("node sets")
	return nil
}

func (q *recordingQueue) NoteStatus(_ context.Context, all []site.Status) {
	q.record("status %q", all[0].Text)
}

func (q *recordingQueue) StartOverdue(_ context.Context, x site.Overdue) {
	q.record("overdue: %s", x.Reason)
}

func (q *recordingQueue) PendingReasons([]work.TaskID) map[work.TaskID]string {
	return map[work.TaskID]string{1: "is queued"}
}

func (*recordingQueue) TeamHeadroom(string) (string, int) { return "", math.MaxInt }

func (q *recordingQueue) Headroom(namespace string) (string, int) {
	if q.isAtLimit {
		return namespace, 0
	}
	return namespace, math.MaxInt
}

func (q *recordingQueue) Protect(_ context.Context, tasks map[work.TaskID]bool) { q.protected = tasks }
func (q *recordingQueue) SetRejected(all []site.Rejected)                       { q.rejected = all }
func (q *recordingQueue) Adopted() []site.Adopted                               { return slices.Clone(q.tasks) }
func (*recordingQueue) NeedsCapacity(work.TaskID) bool                          { return true }
func (*recordingQueue) TenantOf(namespace string) string                        { return work.TenantNamed(namespace) }
func (*recordingQueue) StopReason(work.TaskID) (work.Reason, bool)              { return work.Reason{}, false }

func (*recordingQueue) SetPodRules(context.Context, map[string]work.PodRules) error { return nil }

// fixture is an intake on a cluster with the node "n". All its pods have one owner.
type fixture struct {
	*Intake
	t     *testing.T
	api   *kubetest.Stub
	queue *recordingQueue
	owner owner
}

// owner is a controller's type and the top-level fields of its JSON.
type owner struct{ version, kind, fields string }

func job(pods int) owner {
	return owner{"batch/v1", "Job", fmt.Sprintf(`"spec": {"parallelism": %d, "completions": %[1]d}`, pods)}
}

func replicaSet(pods int) owner {
	return owner{"apps/v1", "ReplicaSet", fmt.Sprintf(`"spec": {"replicas": %d}`, pods)}
}

// kubeflowJob has a launcher with one GPU, and one worker.
func kubeflowJob(kind string, workerGPUs int) owner {
	const role = `{"template": {"spec": {"containers": [{"resources": {"limits": {"nvidia.com/gpu": %d}}}]}}}`
	return owner{"kubeflow.org/v1", kind, fmt.Sprintf(`"spec": {"xReplicaSpecs": {"Launcher": `+role+`, "Worker": `+role+`}}`, 1, workerGPUs)}
}

func (o owner) with(fields string) owner {
	o.fields += ", " + fields
	return o
}

// scenario runs a subtest on a new fixture, in virtual time.
func scenario(t *testing.T, name string, o owner, test func(*fixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := &fixture{t: t, api: kubetest.NewStub(t), queue: &recordingQueue{maxMembers: 8}}
			f.Intake = newTestIntake(f.api.Client, f.queue)
			f.Exporters = utilisation.New(f.Nodes, f.Pods)
			f.Nodes.UpdateNode(kubetest.ReadyNode("n"), false)
			f.Pods.StartTracking(f.queue)
			f.api.Reply("GET gpupool", "{}") // The scheduling gate is installed.
			f.api.Reply("GET pods", "{}")
			f.setOwner(o)
			test(f)
		})
	})
}

func (f *fixture) setOwner(o owner) {
	f.owner = o
	f.api.Reply("GET "+strings.ToLower(o.kind)+"s/owner", kubetest.Owner(o.version, o.kind, o.fields))
}

// pod builds a pod of the owner. In a Kubeflow job, its name is its role.
func (f *fixture) pod(name string) kubetest.PodBuilder {
	b := kubetest.MakePod(name).OwnedBy(f.owner.version, f.owner.kind)
	b.Pod.Labels["training.kubeflow.org/replica-type"] = name
	return b
}

// member builds the ungated pod of a member of task 1.
func (f *fixture) member(name string, i int) kubetest.PodBuilder {
	return f.pod(name).Member(i).Annotation(podinfo.AnnotationAdopted, f.queue.specs[0].AdoptedWorkload)
}

// observe reports pods, and handles the changes as Run does.
func (f *fixture) observe(pods ...kubetest.PodBuilder) {
	for _, b := range pods {
		f.Pods.Observe(b.Pod, false)
	}
	changes := f.Pods.TakeChanges()
	f.admitArrivals(f.t.Context(), changes.Arrived)
	f.handleDepartures(f.t.Context(), changes.ToReconcile)
}

func (f *fixture) create(names ...string) {
	for _, name := range names {
		f.observe(f.pod(name).Gated())
	}
}

func (f *fixture) remove(b kubetest.PodBuilder) {
	f.Pods.Observe(b.Pod, true)
	f.observe()
}

// start creates pods, and runs them as the members of task 1.
func (f *fixture) start(names ...string) {
	f.create(names...)
	task := &f.queue.tasks[0]
	task.Queued, task.Epoch = false, 1
	for i, name := range names {
		f.Pods.Register(runner.Spec{ID: runner.ID{Task: 1, Epoch: 1, Member: i}, AdoptedWorkload: task.Name, Host: "n", Devices: []string{"n/0"}})
		f.observe(f.member(name, i).RunningOn("n"))
	}
	f.resyncAfter(0)
	f.queue.calls = nil
}

func (f *fixture) resyncAfter(d time.Duration) {
	time.Sleep(d)
	f.resync(f.t.Context())
	f.observe()
}

// expect checks the calls to the engine since it was last called.
func (f *fixture) expect(calls ...string) {
	f.t.Helper()
	f.queue.mu.Lock()
	defer f.queue.mu.Unlock()
	unittest.Equal(f.t, "calls to the engine", f.queue.calls, calls)
	f.queue.calls = nil
}

func (f *fixture) expectWrites(want string) {
	f.t.Helper()
	unittest.Equal(f.t, "writes to the API server", f.api.TakeWrites(), want)
}

// expectEvent checks the events on pods since it was last called.
func (f *fixture) expectEvent(want string) {
	f.t.Helper()
	var texts []string
	for len(f.events) > 0 {
		texts = append(texts, (<-f.events).text)
	}
	unittest.Contains(f.t, "events", strings.Join(texts, "\n"), want)
}

// expectExit checks the exit code of a member of task 1, which is -1 while it holds its GPUs.
func (f *fixture) expectExit(member, want int) {
	f.t.Helper()
	exit := f.Pods.Status(runner.ID{Task: 1, Epoch: 1, Member: member}).Exit
	unittest.Equal(f.t, "exit code", cmp.Or(exit, &runner.Exit{Code: -1}).Code, want)
}

func (*recordingQueue) QueuedWorkers() map[work.TaskID]work.Request { return nil }

func (q *recordingQueue) NoteObstacles(_ context.Context, o work.PodObstacles) { q.obstacles = o }
func (q *recordingQueue) KeptByBudgets() []work.TaskID                         { return q.kept }
func (q *recordingQueue) Outranked(work.TaskID) []work.TaskID                  { return q.outranked }
func (q *recordingQueue) WithinGuarantee(string, int) bool                     { return q.hasGuarantee }

func (q *recordingQueue) SetSubPriority(_ context.Context, id work.TaskID, value int32) error {
	q.record("sub-priority %d", value)
	q.tasks[slices.IndexFunc(q.tasks, func(a site.Adopted) bool { return a.Task == id })].SubPriority = value
	return nil
}
