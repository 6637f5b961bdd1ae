package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"iter"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// maxLongPoll is the longest single poll of a wait.
const maxLongPoll = 30 * time.Second

// TaskQuery filters a list of tasks. The zero value matches all that the caller may see.
type TaskQuery struct {
	States []string // any of these states; "active" matches all tasks that have not ended
	Tenant string
	Pool   string
	Name   string
	Token  string // the ID of the token that submitted them
	Mine   bool   // without those that other members of the tenant submitted
	Newest bool   // list the newest first

	PageSize int // tasks per request, for callers that stop early; 0 = as many as the server allows

	IDs      []uint64  // only these; the first task of an array stands for all of it
	Since    time.Time // only tasks that had not ended before then
	Everyone bool      // also other tenants' unfinished tasks, redacted, if the server shows them to this caller
	Brief    bool      // no start estimates, and no explanation of why a task does not fit; much cheaper
	Whole    bool      // with all of their commands, labels and volumes, despite WithShortTasks
}

// Submit queues a task and returns it. For an array, it returns the first task.
//
// key is an idempotency key: submitting the same spec with the same key again returns the existing
// task. If key is empty, a random one is used, so that this call's own retries create only one task.
func (c *Client) Submit(ctx context.Context, spec apitype.TaskSpec, key string) (apitype.Task, error) {
	return fetch[apitype.Task](ctx, c, submission("/v1/tasks", spec, key))
}

func submission(path string, spec any, key string) call {
	return call{method: http.MethodPost, path: path, body: spec, header: http.Header{"Idempotency-Key": {cmp.Or(key, rand.Text())}}, idempotent: true}
}

// Tasks lists the matching tasks in the order of their IDs. It stops at the first error.
func (c *Client) Tasks(ctx context.Context, q TaskQuery) iter.Seq2[apitype.Task, error] {
	v := values("tenant", q.Tenant, "pool", q.Pool, "name", q.Name, "token", q.Token)
	for _, s := range q.States {
		v.Add("state", s)
	}
	if q.Newest {
		v.Set("order", "desc")
	}
	for _, id := range q.IDs {
		v.Add("id", number(id))
	}
	if !q.Since.IsZero() {
		v.Set("since", q.Since.UTC().Format(time.RFC3339Nano))
	}
	if q.Mine {
		v.Set("mine", "true")
	}
	if q.Everyone {
		v.Set("everyone", "true")
	}
	if q.PageSize > 0 {
		v.Set("limit", strconv.Itoa(min(q.PageSize, maxPageSize)))
	}
	if q.Brief {
		v.Set("brief", "true")
	}
	k := get("/v1/tasks").with(v)
	k.wholeTasks = q.Whole
	return pages[apitype.Task](ctx, c, k)
}

// Task returns a task by its ID. The error has [CodeNotFound] if the task is unknown, no longer
// retained, or another tenant's.
func (c *Client) Task(ctx context.Context, id uint64) (apitype.Task, error) {
	return fetch[apitype.Task](ctx, c, get(taskPath(id)))
}

func taskPath(id uint64) string { return "/v1/tasks/" + number(id) }

// WaitTask waits up to d for a task to end, and returns it. A timeout is not an error, so check
// [apitype.Task.Terminal].
func (c *Client) WaitTask(ctx context.Context, id uint64, d time.Duration) (apitype.Task, error) {
	return waitFor(ctx, c, taskPath(id), d, apitype.Task.Terminal)
}

// WaitTasks waits until the given tasks have ended, and returns them by ID. The first task of an
// array stands for all of it. Tasks that are unknown or no longer retained are left out.
func (c *Client) WaitTasks(ctx context.Context, ids ...uint64) ([]apitype.Task, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	ended := map[uint64]apitype.Task{} // kept here, because the server may forget them meanwhile
	for {
		var newestUnfinished uint64 // 0 if all have ended
		for t, err := range c.Tasks(ctx, TaskQuery{IDs: ids, Brief: true}) {
			switch {
			case err != nil:
				return nil, err
			case t.Terminal():
				ended[t.ID] = t
			default:
				newestUnfinished = t.ID
			}
		}
		if newestUnfinished == 0 {
			return slices.SortedFunc(maps.Values(ended), func(a, b apitype.Task) int { return cmp.Compare(a.ID, b.ID) }), nil
		}
		// The newest task tends to end last, so an array takes few rounds.
		t, err := c.WaitTask(ctx, newestUnfinished, maxLongPoll)
		if err != nil {
			return nil, err
		}
		if t.Terminal() {
			ended[t.ID] = t
		}
	}
}

// waitFor long-polls until done holds or d has passed. The server may respond early.
func waitFor[T any](ctx context.Context, c *Client, path string, d time.Duration, done func(T) bool) (x T, err error) {
	end := time.Now().Add(d)
	for {
		step := min(max(time.Until(end), 0), maxLongPoll)
		var next T // Decoding into x would keep the fields that the response omits.
		if err := c.do(ctx, get(path).with(values("wait", step.Round(time.Millisecond).String())), &next); err != nil {
			return x, err
		}
		x = next
		if done(x) || !time.Now().Before(end) {
			return x, nil
		}
		if err := sleep(ctx, 50*time.Millisecond); err != nil { // A server that is shutting down responds at once.
			return x, err
		}
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Cancel cancels a task. A running one gets SIGTERM, and SIGKILL after its grace period. Cancel does
// not wait for that, so the returned task may not have ended yet.
func (c *Client) Cancel(ctx context.Context, id uint64) (apitype.Task, error) {
	return fetch[apitype.Task](ctx, c, del(taskPath(id)))
}

// CancelArray is like [Client.Cancel] for all unfinished tasks of the array that id belongs to. It
// returns the task whose ID was given.
func (c *Client) CancelArray(ctx context.Context, id uint64) (apitype.Task, error) {
	return fetch[apitype.Task](ctx, c, del(taskPath(id)).with(values("array", "true")))
}

// Act applies an action to a task, and returns the task without waiting for the effect:
//
//   - "hold" keeps a queued task from starting, and "release" undoes that.
//   - "checkpoint" records that the task has written a checkpoint.
//   - "finish" records that its work is complete, so that a preemption does not requeue it.
//   - "park" suspends it and lends its GPUs, and "wake" resumes it.
//   - "preempt" stops it and requeues it.
func (c *Client) Act(ctx context.Context, id uint64, what string) (apitype.Task, error) {
	idempotent := what != "park" && what != "preempt" // By the retry, the task may be running again.
	return fetch[apitype.Task](ctx, c, call{method: http.MethodPost, path: taskPath(id) + "/" + what, idempotent: idempotent})
}

// Rerun submits an ended task again as a new task. With array set, it does so for all failed and
// expired tasks of its array. It is not retried after a lost response.
func (c *Client) Rerun(ctx context.Context, id uint64, array bool, spec apitype.RerunSpec) (apitype.Rerun, error) {
	return fetch[apitype.Rerun](ctx, c, post(taskPath(id)+"/rerun", spec).with(values("array", strconv.FormatBool(array))))
}

// Resize changes the GPUs of each member to a count such as "4" or a fraction such as "1/7".
// [apitype.SizeAuto] restores automatic sizing. The task is resized in place if possible, and
// otherwise restarted if it allows that.
func (c *Client) Resize(ctx context.Context, id uint64, gpus string) (apitype.Task, error) {
	return fetch[apitype.Task](ctx, c, post(taskPath(id)+"/resize", apitype.Resize{GPUs: gpus}))
}

// Change updates the priority, queue TTL, start time or time limit of a queued task, or the time limit
// of a running one.
func (c *Client) Change(ctx context.Context, id uint64, to apitype.TaskChange) (apitype.Task, error) {
	return fetch[apitype.Task](ctx, c, idempotentPost(taskPath(id)+"/change", to))
}

// Explain returns why a task is queued, where it runs, or how it ended.
func (c *Client) Explain(ctx context.Context, id uint64) (apitype.Explanation, error) {
	return fetch[apitype.Explanation](ctx, c, get(taskPath(id)+"/explain"))
}

// LogQuery selects part of a task's output. The zero value is all that the first member has written in
// the latest attempt.
type LogQuery struct {
	Member int  // rank in the gang, from 0
	Follow bool // keep streaming until the task ends
	Tail   int  // only this many lines from the end; 0 for all

	Attempt uint32 // an earlier attempt, counted from 1; 0 for the latest
}

// Logs returns the output of one member of a task. The caller must close it. If the connection breaks,
// Read returns an error other than [io.EOF]. A gap in the log is reported to [OnIncomplete].
func (c *Client) Logs(ctx context.Context, id uint64, q LogQuery) (io.ReadCloser, error) {
	v := values()
	if q.Member > 0 {
		v.Set("member", strconv.Itoa(q.Member))
	}
	if q.Follow {
		v.Set("follow", "true")
	}
	if q.Tail > 0 {
		v.Set("tail", strconv.Itoa(q.Tail))
	}
	if q.Attempt > 0 {
		v.Set("attempt", number(uint64(q.Attempt)))
	}
	k := get(taskPath(id) + "/logs").with(v)
	k.accept = "text/plain"
	return c.openBody(ctx, k)
}

// CreateLease requests GPUs for a program that gpupool does not start. The lease may be queued at
// first; see [Client.WaitLease]. key is an idempotency key, as for [Client.Submit].
func (c *Client) CreateLease(ctx context.Context, spec apitype.LeaseSpec, key string) (apitype.Lease, error) {
	return fetch[apitype.Lease](ctx, c, submission("/v1/leases", spec, key))
}

// Leases lists the leases that have not ended, in the order of their IDs.
func (c *Client) Leases(ctx context.Context) iter.Seq2[apitype.Lease, error] {
	return list[apitype.Lease](ctx, c, "/v1/leases", nil)
}

// Lease returns a lease by its ID.
func (c *Client) Lease(ctx context.Context, id uint64) (apitype.Lease, error) {
	return fetch[apitype.Lease](ctx, c, get(leasePath(id)))
}

func leasePath(id uint64) string { return "/v1/leases/" + number(id) }

// WaitLease waits up to d for a lease to be granted or to end, and returns it. A timeout is not an
// error, so check its State.
func (c *Client) WaitLease(ctx context.Context, id uint64, d time.Duration) (apitype.Lease, error) {
	return waitFor(ctx, c, leasePath(id), d, func(l apitype.Lease) bool { return l.State != "queued" && l.State != "starting" })
}

// RenewLease extends a lease by its lease TTL. The error has [CodeStaleEpoch] if the lease has been
// granted again since that epoch.
// The epoch is the fencing token of the grant, from [apitype.Lease.Epoch].
func (c *Client) RenewLease(ctx context.Context, id uint64, epoch uint32) (apitype.Lease, error) {
	return fetch[apitype.Lease](ctx, c, idempotentPost(leasePath(id)+"/renew", apitype.Renewal{Epoch: epoch}))
}

// RenewLeases renews up to 1,000 leases, and returns a result for each in the same order. A lease that
// is lost or being preempted is reported in its result, not as an error.
// Each [apitype.Held] names a lease and its epoch, and each [apitype.Term] is the result for one.
func (c *Client) RenewLeases(ctx context.Context, leases []apitype.Held) ([]apitype.Term, error) {
	out, err := fetch[apitype.Renewed](ctx, c, idempotentPost("/v1/leases/renew", apitype.Renewals{Leases: leases}))
	if err == nil && len(out.Leases) != len(leases) {
		err = fmt.Errorf("the server answered for %d leases, not for %d", len(out.Leases), len(leases))
	}
	return out.Leases, err
}

// ReleaseLease releases a lease that was granted at the given epoch. With epoch 0, it cancels a lease
// that has not been granted yet.
func (c *Client) ReleaseLease(ctx context.Context, id uint64, epoch uint32) error {
	k := del(leasePath(id))
	if epoch > 0 {
		k.query = values("epoch", number(uint64(epoch)))
	}
	return c.do(ctx, k, nil)
}

// RejectedPods lists the Kubernetes pods that have no task because they cannot be queued, such as those that fit on no
// node. The list is up to five seconds old.
func (c *Client) RejectedPods(ctx context.Context) ([]apitype.RejectedPods, error) {
	all, err := fetch[apitype.RejectedPodsList](ctx, c, get("/v1/rejected-pods"))
	return all.Items, err
}
