package ray

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/ray/gcspb"
	"github.com/gpupool/gpupool/internal/site/program"
)

// Label is the task label that holds the ID of the task's cluster.
const Label = "ray"

// autoscaler submits and cancels workers to match Ray's demand. It needs no durable state: workers are found by
// the cluster's label, and each Ray node's instance ID names its task.
type autoscaler struct {
	Cluster
	gcs    *gcs // client of the Ray head's Global Control Service
	limits limits

	workers       map[uint64]*worker // by task ID
	startFailures int                // consecutive workers that failed to start
	retryAt       time.Time          // no worker is submitted before this time
	logged        map[string]bool    // messages that logOnce has printed

	lastPoll  time.Time
	deadlines map[string]time.Time // drain deadlines of terminating pods, by node ID
}

// run reconciles once a second until ctx ends. Errors are retried, so that an outage of Ray or the server does not
// stop running workers.
func (a *autoscaler) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := a.reconcile(ctx); err != nil && ctx.Err() == nil {
			a.logOnce("%s; running workers are unaffected, retrying", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// reconcile compares Ray's demand with the current workers, and submits or cancels the difference.
func (a *autoscaler) reconcile(ctx context.Context) error {
	now := time.Now()
	rayState, err := a.gcs.state(ctx)
	if err != nil {
		return err
	}
	a.reportPreemptedPods(ctx, rayState, now)
	tasks, err := a.activeWorkers(ctx)
	if err != nil {
		return err
	}
	workers := a.syncWorkers(ctx, rayState, tasks)
	p := a.limits.plan(rayState, workers)
	if err := a.report(ctx, tasks, p); err != nil {
		return err
	}
	a.releaseIdlePods(ctx, rayState)
	for id, w := range a.workers { // map order is irrelevant: workers are independent
		if !slices.Contains(p.unneeded, id) {
			w.unneededPolls = 0
			continue
		}
		// Wait ten polls, so that a brief dip in demand does not cost the worker its queue position.
		w.unneededPolls++
		if w.unneededPolls < 10 {
			continue
		}
		if err := a.cancel(ctx, id); err != nil {
			return err
		}
	}
	a.submitAll(ctx, p.launch)
	return nil
}

// submitAll submits a worker of each shape (its GPUs, CPUs and number of nodes). A shape that the server rejects does
// not block the others.
func (a *autoscaler) submitAll(ctx context.Context, shapes []workerShape) {
	// A script with one worker loses all its work when that is preempted, and an actor's death fails it. So that worker
	// waits like any job. Further ones may borrow, or they could wait for a task that waits for the first one's GPUs.
	mayBorrow := len(a.workers)+len(shapes) > 1
	for _, shape := range shapes {
		if time.Now().Before(a.retryAt) {
			return
		}
		if a.limits.rejected(shape) {
			continue
		}
		err := a.submit(ctx, shape, mayBorrow)
		// A rejection that a retry would not cure pauses only this shape. Any other error pauses all submissions.
		if e, ok := errors.AsType[*client.Error](err); ok && e.RetryAfter == 0 &&
			slices.Contains([]work.Code{work.CodeImpossible, work.CodeInvalid, work.CodeLimit}, e.Code) {
			a.limits.rejectedUntil[shape] = time.Now().Add(time.Minute) // The pool may have changed by then.
			a.logOnce("%s", err)
		} else if err != nil {
			a.backOff(err.Error())
		}
	}
}

// activeWorkers lists the cluster's unfinished worker tasks.
func (c Cluster) activeWorkers(ctx context.Context) ([]apitype.Task, error) {
	named, err := client.All(c.API.Tasks(ctx, client.TaskQuery{States: []string{"active"}, Name: c.workerName()}))
	return slices.DeleteFunc(named, func(t apitype.Task) bool { return t.Labels[Label] != c.ID }), err
}

func (c Cluster) workerName() string { return c.Name + " worker" }

// task returns the ID of the task that runs the node, or 0 if gpupool did not start it.
func (n node) task() uint64 {
	task, _, _ := strings.Cut(n.instance, ".") // The instance ID is TASK.EPOCH.MEMBER.
	id, _ := strconv.ParseUint(task, 10, 64)   // 0 on error
	return id
}

// syncWorkers updates a.workers from Ray's nodes and the server's tasks, and returns the active workers. It backs off
// if a worker failed without ever joining.
func (a *autoscaler) syncWorkers(ctx context.Context, s State, tasks []apitype.Task) (out []worker) {
	joined := map[uint64]int{} // the number of usable Ray nodes, by task ID
	for _, n := range s.nodes {
		if n.usable() {
			joined[n.task()]++
		}
	}
	active := map[uint64]bool{}
	for _, t := range tasks {
		w := a.workers[t.ID]
		if w == nil { // A previous autoscaler submitted it.
			w = &worker{workerShape: workerShape{slice: a.limits.slice, gpus: 1, cpus: a.limits.cpus, members: 1}, task: t.ID}
			a.workers[t.ID] = w
		}
		w.queued = t.State == "queued"
		w.joined = min(joined[t.ID], w.members)
		if w.joined > 0 {
			w.everJoined = true
			a.startFailures = 0
		}
		active[t.ID] = true
		out = append(out, *w)
	}
	for id, w := range a.workers { // map order is irrelevant: workers are independent
		if active[id] {
			continue
		}
		t, err := a.API.Task(ctx, id)
		e, ok := errors.AsType[*client.Error](err)
		purged := ok && e.Code == work.CodeNotFound
		if err != nil && !purged {
			continue // Retry at the next poll.
		}
		delete(a.workers, id)
		if t.State == "failed" && !w.everJoined {
			a.backOff(fmt.Sprintf("worker %d %s: gpupool logs %d", id, t.Reason.Message, id))
		}
	}
	return out
}

// The bounds of the exponential back-off after a worker fails to start.
const (
	minBackoff = 10 * time.Second
	maxBackoff = 5 * time.Minute
)

// backOff suspends submissions, because the next worker would probably fail in the same way.
func (a *autoscaler) backOff(reason string) {
	pause := min(maxBackoff, minBackoff<<min(a.startFailures, 10))
	a.startFailures++
	a.retryAt = time.Now().Add(pause)
	a.logOnce("%s; retrying in %s", reason, pause)
}

// logOnce prints a message for the user unless the same text was printed before.
func (a *autoscaler) logOnce(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !a.logged[text] {
		a.logged[text] = true
		fmt.Fprintf(a.Err, "gpupool: %s\n", text)
	}
}

// workerEnvironment is the head's, with Ray's variables named. The server drops unnamed ones if the cluster was started for
// another tenant, and the workers could then not find their head. They run as the same user, so the token gives nothing more.
func workerEnvironment(head []string) []string {
	named := []string{versionVariable}
	for _, entry := range head {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "RAY_") {
			named = append(named, name)
		}
	}
	namesOthers := func(entry string) bool { return strings.HasPrefix(entry, program.NamedVariable+"=") }
	return append(slices.DeleteFunc(head, namesOthers), program.NamedVariable+"="+strings.Join(named, ","))
}

// submit submits one worker task.
func (a *autoscaler) submit(ctx context.Context, shape workerShape, mayBorrow bool) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	spec := a.Worker
	spec.Name = a.workerName()
	spec.MaxRuntime = "none" // It serves for as long as its cluster does, so the pool's default_run must not end it.
	spec.GPUs = cmp.Or(shape.slice, strconv.Itoa(shape.gpus))
	spec.Members = shape.members
	spec.Labels = map[string]string{Label: a.ID}
	spec.Command = []string{
		self, "ray", "worker", "--cluster", os.Getenv("GPUPOOL_TASK"), "--cpus", strconv.Itoa(shape.cpus),
		"--min", strconv.Itoa(a.MinGPUs), "--idle", a.IdleTimeout.String(), "--grace", a.Grace.String(),
	}
	if shape.slice != "" {
		spec.Command = append(spec.Command, "--slice", shape.slice)
	}
	spec.Grace = a.Grace.String()
	spec.SignalTo = "leader" // Signal only the task's first process, not Ray's.
	spec.TTL = "24h"
	if mayBorrow {
		spec.Requeue = new(true) // Ray drains a worker that is preempted, and runs its tasks again.
	}
	// An idle GPU does not show that a worker is empty, since it may host an actor. So a worker is preempted for queued tasks
	// only if it reports Ray's load. A pod and a gang of several nodes do not.
	spec.OnIdle = "keep"
	if spec.Image == "" && shape.members <= 1 {
		spec.OnIdle = "yield"
	}
	if spec.Image != "" {
		a.configurePod(&spec, shape)
	} else {
		dir, _ := os.Getwd() // If it was removed, the worker gets a directory of its own.
		spec.Shell = &apitype.Shell{Dir: dir, Environ: []byte(strings.Join(workerEnvironment(os.Environ()), "\x00"))}
	}
	t, err := a.API.Submit(ctx, spec, "")
	if err != nil {
		return err
	}
	a.workers[t.ID] = &worker{workerShape: shape, task: t.ID, queued: true}
	if t.State == "queued" {
		a.logOnce("worker %d waits: %s", t.ID, a.LocalTimes(t.Reason.Message))
	}
	return nil
}

// report publishes queue reasons and infeasible requests, so that `ray status` shows them.
func (a *autoscaler) report(ctx context.Context, tasks []apitype.Task, p plan) error {
	var pending []pendingWorker
	for _, t := range tasks {
		if t.State != "queued" {
			continue
		}
		pending = append(pending, pendingWorker{t.Request, fmt.Sprintf("task %d", t.ID), a.LocalTimes(t.Reason.Message)})
	}
	if p.atLimit {
		pending = append(pending, pendingWorker{
			"more GPUs",
			"gpupool",
			fmt.Sprintf("the cluster is at its limit of %d (--max)", a.limits.maxGPUs),
		})
	}
	var infeasible []*gcspb.ResourceRequest
	for _, d := range p.infeasible {
		infeasible = append(infeasible, d.request)
		a.logOnce("no worker of the pool can satisfy Ray's resource request: %s", d)
	}
	return a.gcs.report(ctx, time.Now(), pending, infeasible)
}
