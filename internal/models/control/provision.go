package control

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// WorkerTenant owns the workers. Its quotas and secrets are those of the endpoint.
const WorkerTenant = work.ModelsTenant

// WorkerSpec returns what the pool's scheduler sees of a worker.
func WorkerSpec(pool string, request work.Request, command []string) work.Spec {
	s := work.Spec{
		Name:     "models",
		Tenant:   WorkerTenant,
		Pool:     pool,
		Class:    work.Inference, // the workload class, which is unrelated to the worker's class
		Priority: work.Normal,
		Request:  request,
		Command:  command,
		Grace:    30 * time.Second, // In this time a preempted worker finishes its requests and stops its engines.
		TTL:      -1,               // It never expires in the queue.
	}
	s.Labels = map[string]string{work.WorkerLabel: request.String()}
	s.OnIdle = work.IdleKeep // The controller releases idle workers itself.
	return s
}

// Worker is the pool's task that runs one worker.
type Worker struct {
	ID       work.TaskID
	Class    string
	Starting bool // it has its GPUs
	Running  bool
	Failed   bool
	Missing  bool        // it keeps its GPUs, but they have failed or it does not answer, so another must do its work
	Reason   work.Reason // why it is not running

	// StartFailure is why it was queued again after it had got its GPUs, as a pod is whose image cannot be pulled.
	StartFailure string
}

// Shortage says why a class has fewer workers than it needs.
type Shortage struct {
	Reason  work.Reason
	Pending []Worker // submitted, and not running yet

	// Fault is a failure that a retry would repeat, such as an image that cannot be pulled. It ends with the backoff.
	Fault   string
	Refused bool // The fault is that the pool rejected the submission, which is cheap to repeat.
}

// class is the state of provisioning for a set of interchangeable workers.
type class struct {
	event.Class
	Shortage
	desired, spare int // see event.SetDesiredWorkers
	submitting     bool
	blocked        bool        // whether it waits for GPUs, as the scheduler was last told
	retryAt        work.Time   // the end of its backoff; 0 if there is none
	lastFailed     work.TaskID // the newest worker whose failure has led to a backoff
	forgiven       work.TaskID // the failures of workers up to this one do not count

	wantsOnlySuccessor bool // its pending worker gets a handover's GPUs, so no other worker must make room

	failing bool              // a worker has failed since the last one that worked
	jobs    work.JobsInTheWay // as the scheduler was last told

	// Spare workers are submitted one at a time, and only for GPUs that are free.
	withSpare   int       // the number of workers with the spare one that is starting; 0 if none is
	spareAt     work.Time // when the next is submitted if its GPUs stay free
	spareIsSlow bool      // a task took the last worker or was faster than the last spare one, so the next waits

	isLeftover bool // see event.ModelsChanged
}

// SubmitBackoff is the wait after the pool refused a worker, or one failed. It doubles with each failure.
const SubmitBackoff = 5 * time.Second

const maxSubmitBackoff = 5 * time.Minute

func (c *Controller) class(name string) *class {
	if c.classes[name] == nil {
		c.classes[name] = &class{}
	}
	return c.classes[name]
}

func (cl *class) forgetFailures(upTo work.TaskID) { cl.forgiven = max(cl.forgiven, upTo) }

// Shortage returns the shortage of a class, which is zero if it has its workers.
func (c *Controller) Shortage(name string) Shortage { return c.class(name).Shortage }

func (c *Controller) provisionAll() {
	c.stale, c.retryAt = false, 0
	workers := c.listWorkers()
	for _, name := range slices.Sorted(maps.Keys(c.classes)) {
		cl := c.classes[name]
		c.provision(name, cl, workers)
		c.retryAt = earliest(c.retryAt, cl.retryAt)
		hasWorker := slices.ContainsFunc(workers, func(w Worker) bool { return w.Class == name && w.Running })
		if failure := cmp.Or(cl.Fault, cmp.Or(cl.Pending...).StartFailure); failure != "" && !hasWorker {
			c.apply(event.ClassFailed{Class: name, Failure: failure})
		}
		blocked := cl.Refused && hasWorker ||
			len(cl.Pending) > 0 && !cl.wantsOnlySuccessor && !slices.ContainsFunc(cl.Pending, func(w Worker) bool { return w.Starting })
		if blocked != cl.blocked {
			cl.blocked = blocked
			c.apply(event.ClassBlocked{Class: name, Blocked: blocked})
		}
	}
}

// listWorkers notes the missing workers, and returns the others. One that was missing and is queued again comes last, so
// that it is cancelled instead of its successor.
func (c *Controller) listWorkers() (workers []Worker) {
	var missing, returned []Worker
	for _, w := range c.pool.Workers() {
		c.class(w.Class) // Its model may have been removed while no server ran. Its class then wants no worker.
		switch wasMissing := slices.ContainsFunc(c.missing, func(x Worker) bool { return x.ID == w.ID }); {
		case w.Missing:
			missing = append(missing, w)
		case wasMissing && !w.Failed:
			returned = append(returned, w)
		default:
			workers = append(workers, w)
		}
	}
	c.missing = missing
	return append(workers, returned...)
}

// provision submits workers one at a time until a class has as many as it needs, and cancels queued ones beyond that.
// Running workers are released by the scheduler.
func (c *Controller) provision(name string, cl *class, workers []Worker) {
	if cl.retryAt <= c.now {
		cl.retryAt, cl.Shortage = 0, Shortage{}
	}
	var failed []Worker
	for _, w := range workers {
		hasFailed := w.Failed && w.ID > cl.forgiven
		isQueued := !w.Starting && !w.Running && !w.Failed // A task was faster.
		if w.Class == name && (hasFailed || isQueued) {
			cl.withSpare = 0
		}
	}
	missing := max(cl.desired, cl.withSpare)
	cl.Pending = nil
	for _, w := range workers {
		switch {
		case w.Class != name || c.leaving[w.ID] || w.Failed && w.ID <= cl.forgiven:
		case w.Failed:
			failed, cl.Reason = append(failed, w), w.Reason
		case w.Running || w.Starting && c.classOf[w.ID] != nil:
			missing--
		default:
			missing--
			cl.Pending, cl.Reason = append(cl.Pending, w), w.Reason
		}
	}
	cl.wantsOnlySuccessor = false
	if c.lacksSuccessor(name, cl) {
		cl.wantsOnlySuccessor = c.handover.InPlace || missing+len(cl.Pending) <= 0
		missing = max(missing, 1-len(cl.Pending))
	}
	if c.awaitsStoredFloor(cl) { // A pending worker may be the successor that the floor names.
		missing = max(missing, 0)
	}
	for last := len(cl.Pending) - 1; missing < 0 && last >= 0; last-- {
		c.pool.Cancel(cl.Pending[last].ID)
		cl.Pending = cl.Pending[:last]
		missing++
	}
	cl.failing = len(failed) > 0 || cmp.Or(cl.Pending...).StartFailure != ""

	switch last := len(failed) - 1; {
	case missing <= 0 && len(cl.Pending) == 0:
		cl.Reason = work.Reason{}
	case missing <= 0 || cl.submitting || cl.retryAt != 0:
	case last >= 0 && failed[last].ID > cl.lastFailed:
		cl.lastFailed = failed[last].ID
		cl.retryAt = c.now.Add(min(SubmitBackoff<<min(last, 10), maxSubmitBackoff))
		if isPermanent(failed[last].Reason.Code) {
			c.pool.Diagnose(failed[last])
		}
	default:
		cl.submitting = true
		c.pool.Submit(name)
	}
}

func (c *Controller) awaitsStoredFloor(cl *class) bool {
	f := c.floors[cl.Pool]
	return c.Sharing != nil && f != nil && !f.restored
}

// Submitted notes the outcome of Pool.Submit.
func (c *Controller) Submitted(now work.Time, name string, err error) {
	cl := c.class(name)
	cl.submitting, c.stale = false, true
	if err == nil {
		return
	}
	refusal := &work.Error{Code: work.CodeUnavailable, Msg: err.Error()}
	errors.As(err, &refusal)
	cl.Reason = work.Reason{Code: refusal.Code, Msg: refusal.Msg}
	cl.retryAt = now.Add(max(SubmitBackoff, refusal.Retry))
	if isPermanent(refusal.Code) {
		cl.Fault, cl.Refused = refusal.Msg, true
	}
}

// Diagnosed notes the outcome of Pool.Diagnose. That is out of date if the backoff has ended, or a newer worker has
// reported.
func (c *Controller) Diagnosed(w Worker, fault string) {
	if cl := c.class(w.Class); cl.retryAt != 0 && w.ID > cl.forgiven {
		cl.Fault, c.stale = fault, true
	}
}

// Retry forgets a class's failed workers and ends its backoff.
func (c *Controller) Retry(name string) {
	cl := c.class(name)
	cl.forgetFailures(cl.lastFailed)
	cl.retryAt, c.stale = 0, true
}

// isPermanent reports whether a retry would fail in the same way, for a worker that was rejected or that failed before
// its first report.
func isPermanent(code work.Code) bool {
	return slices.Contains([]work.Code{work.CodeInvalid, work.CodeImpossible, work.CodeLimit, work.CodeForbidden, work.CodeNotFound, work.ExitCode, work.StartFailed}, code)
}
