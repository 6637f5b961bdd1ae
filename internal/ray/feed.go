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
)

// Label is the label that all tasks of a cluster have, with the cluster's id.
const Label = "ray"

// feeder orders what a cluster lacks from the pool. Nothing is kept that it could not find again: workers
// are tasks with the cluster's label, and Ray knows a node by its task.
type feeder struct {
	Cluster
	gcs    *gcs
	limits limits

	workers map[uint64]*worker // that it ordered
	fails   int                // workers that could not start, since one did
	after   time.Time          // when the next may be ordered
	said    map[string]bool    // to the user

	looked    time.Time            // at Ray, last
	deadlines map[string]time.Time // of the pods that leave, by node
}

// run feeds the cluster until ctx ends. What does not answer is asked again: neither Ray nor the pool
// ends what runs because the other is away.
func (f *feeder) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := f.step(ctx); err != nil && ctx.Err() == nil {
			f.say("%s; running workers are unaffected, retrying", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// step looks once, and does what is to be done.
func (f *feeder) step(ctx context.Context) error {
	now := time.Now()
	s, err := f.gcs.state(ctx)
	if err != nil {
		return err
	}
	f.seeOff(ctx, s, now)
	tasks, err := f.tasks(ctx)
	if err != nil {
		return err
	}
	ws := f.look(ctx, s, tasks)
	p := f.limits.plan(s, ws)
	if err := f.report(ctx, tasks, p); err != nil {
		return err
	}
	f.rest(ctx, s)
	for id, w := range f.workers { // order: each by itself
		if !slices.Contains(p.spare, id) {
			w.needless = 0
			continue
		}
		// Who asks again in a moment finds its place in line as it was.
		if w.needless++; w.needless < 10 {
			continue
		}
		if err := f.cancel(ctx, id); err != nil {
			return err
		}
	}
	f.orderAll(ctx, p.orders)
	return nil
}

// orderAll asks the pool for workers. One that it will not give keeps nobody else from theirs.
func (f *feeder) orderAll(ctx context.Context, orders []size) {
	for _, o := range orders {
		if time.Now().Before(f.after) {
			return
		}
		if f.limits.refuses(o) {
			continue
		}
		err := f.order(ctx, o)
		if e, is := errors.AsType[*client.Error](err); is && e.RetryAfter == 0 && slices.Contains([]work.Code{work.CodeImpossible, work.CodeInvalid, work.CodeLimit}, e.Code) {
			f.limits.refused[o] = time.Now().Add(time.Minute) // the pool may have changed then
			f.say("%s", err)
		} else if err != nil {
			f.wait(err.Error())
		}
	}
}

// tasks are the cluster's workers that have not ended.
func (c Cluster) tasks(ctx context.Context) ([]apitype.Task, error) {
	named, err := client.All(c.API.Tasks(ctx, client.TaskQuery{States: []string{"active"}, Name: c.workerName()}))
	return slices.DeleteFunc(named, func(t apitype.Task) bool { return t.Labels[Label] != c.ID }), err
}

func (c Cluster) workerName() string { return c.Name + " worker" }

// task is the task of the pool that a node runs in; 0 = none.
func (n node) task() uint64 {
	task, _, _ := strings.Cut(n.instance, ".")
	id, _ := strconv.ParseUint(task, 10, 64) // else 0
	return id
}

// look says where the workers stand, and notices those that could not start.
func (f *feeder) look(ctx context.Context, s State, tasks []apitype.Task) (out []worker) {
	joined := map[uint64]int{}
	for _, n := range s.nodes {
		if n.usable() {
			joined[n.task()]++
		}
	}
	active := map[uint64]bool{}
	for _, t := range tasks {
		w := f.workers[t.ID]
		if w == nil { // ordered by a feeder that is no more
			w = &worker{size: size{slice: f.limits.slice, gpus: 1, cpus: f.limits.cpus, members: 1}, task: t.ID}
			f.workers[t.ID] = w
		}
		w.waits, w.joined = t.State == "queued", min(joined[t.ID], w.members)
		if w.joined > 0 {
			w.served, f.fails = true, 0
		}
		active[t.ID] = true
		out = append(out, *w)
	}
	for id, w := range f.workers { // order: each by itself
		if active[id] {
			continue
		}
		t, err := f.API.Task(ctx, id)
		if err != nil {
			continue // asked again the next time
		}
		delete(f.workers, id)
		if t.State == "failed" && !w.served {
			f.wait(fmt.Sprintf("worker %d %s: gpupool logs %d", id, t.Reason.Message, id))
		}
	}
	return out
}

// Pauses after workers that could not start.
const (
	firstPause = 10 * time.Second
	lastPause  = 5 * time.Minute
)

// wait orders nothing for a while: the next worker would fare no better.
func (f *feeder) wait(why string) {
	pause := min(lastPause, firstPause<<min(f.fails, 10))
	f.fails++
	f.after = time.Now().Add(pause)
	f.say("%s; retrying in %s", why, pause)
}

// say tells the user something once.
func (f *feeder) say(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !f.said[text] {
		f.said[text] = true
		fmt.Fprintf(f.Err, "gpupool: %s\n", text)
	}
}

// order asks the pool for a worker.
func (f *feeder) order(ctx context.Context, o size) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	spec := f.Worker
	spec.Name, spec.GPUs, spec.Members = f.workerName(), cmp.Or(o.slice, strconv.Itoa(o.gpus)), o.members
	spec.Labels = map[string]string{Label: f.ID}
	spec.Command = []string{
		self, "ray", "worker", "--cluster", os.Getenv("GPUPOOL_TASK"), "--cpus", strconv.Itoa(o.cpus), "--min", strconv.Itoa(f.Least), "--idle", f.Idle.String(), "--grace", f.Grace.String(),
	}
	if o.slice != "" {
		spec.Command = append(spec.Command, "--slice", o.slice)
	}
	spec.Grace, spec.SignalTo, spec.TTL, spec.OnIdle = f.Grace.String(), "leader", "24h", "yield"
	if o.members > 1 {
		spec.OnIdle = "keep"
	}
	if spec.Image != "" {
		f.inPod(&spec, o)
	} else {
		dir, _ := os.Getwd() // If it was removed, the worker gets a directory of its own.
		spec.Shell = &apitype.Shell{Dir: dir, Environ: []byte(strings.Join(os.Environ(), "\x00"))}
	}
	t, err := f.API.Submit(ctx, spec, "")
	if err != nil {
		return err
	}
	f.workers[t.ID] = &worker{size: o, task: t.ID, waits: true}
	if t.State == "queued" {
		f.say("worker %d waits: %s", t.ID, f.Here(t.Reason.Message))
	}
	return nil
}

// report puts into the mouth of `ray status` what the pool says.
func (f *feeder) report(ctx context.Context, tasks []apitype.Task, p plan) error {
	var ws []waiting
	for _, t := range tasks {
		if t.State != "queued" {
			continue
		}
		ws = append(ws, waiting{t.Request, fmt.Sprintf("task %d", t.ID), f.Here(t.Reason.Message)})
	}
	if p.full {
		ws = append(ws, waiting{"more GPUs", "gpupool", fmt.Sprintf("the cluster is at its limit of %d (--max)", f.limits.most)})
	}
	var never [][]byte
	for _, d := range p.never {
		never = append(never, d.raw)
		f.say("no worker of the pool can satisfy Ray's resource request: %s", d)
	}
	return f.gcs.report(ctx, time.Now(), ws, never)
}
