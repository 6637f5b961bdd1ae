package endpoint

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// fullPool is a pool whose only worker is queued, and expected to start at a given time.
type fullPool struct{ until work.Time }

func (fullPool) Tasks() ([]Task, <-chan struct{}) {
	return []Task{{ID: runner.ID{Task: 1}, Class: resolve.Class{}.String()}}, nil
}
func (fullPool) Submit(context.Context, Submission) error          { return nil }
func (fullPool) Cancel(context.Context, work.TaskID, string) error { return nil }
func (f fullPool) ExpectedStart(work.TaskID) work.Time             { return f.until }

func TestRetryAfterFollowsForecast(t *testing.T) {
	for _, x := range []struct{ free, after time.Duration }{{time.Hour, 55 * time.Minute}, {0, 5 * time.Minute}} {
		synctest.Test(t, func(t *testing.T) {
			pool := fullPool{}
			if x.free != 0 {
				pool.until = work.TimeOf(time.Now()).Add(x.free)
			}
			e := New(Options{Pool: pool, Scheduler: schedule.New(schedule.Config{Autoscaled: true})})
			go e.Run(t.Context())
			e.ReplaceModels(resolvetest.Complete(resolve.Model{ModelSpec: apitype.ModelSpec{Name: "m"}}))
			_, err := e.NewTicket(e.Catalogue().Find("m", ""), event.RequestArrived{}).WaitForEngine(t.Context())
			if refused, is := errors.AsType[*work.Error](err); !is || refused.Code != work.CodeQueueFull || refused.Retry.Round(time.Second) != x.after {
				t.Errorf("got %v, want a queue-full error with a retry after %s", err, x.after)
			}
		})
	}
}

func TestNewHostIsSizedForModelsInUse(t *testing.T) {
	used := &resolve.Model{ModelSpec: apitype.ModelSpec{Pinned: true}, Scheduling: resolve.Scheduling{Memory: cost.Model{WeightsMiB: 30 << 10}}}
	e := New(Options{Pool: fullPool{}, Scheduler: schedule.New(schedule.Config{Autoscaled: true}), Autoscaled: true})
	class := used.Scheduling.Class.Name
	e.classes, e.models = map[string]*resolve.Model{class: used}, map[string]*resolve.Model{"used": used, "defined": {Scheduling: resolve.Scheduling{Memory: cost.Model{WeightsMiB: 60 << 10}}}}
	if gib := e.newHostGPUMiB(class) >> 10; gib <= 30 || gib > 44 {
		t.Errorf("it asks for %d GiB, want a little more than 30", gib)
	}
}

// scriptedPool is a pool in which the test decides the outcome of each submission.
type scriptedPool struct {
	fullPool
	mu          sync.Mutex
	tasks       []Task
	submissions int // for how many workers
	changed     chan struct{}
	last        Submission
	cancelled   []string // the reasons
	onSubmit    func(*Task) error
}

func (c *scriptedPool) Tasks() ([]Task, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.tasks), c.changed
}

func (c *scriptedPool) Submit(_ context.Context, class Submission) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.submissions++
	c.last = class
	t := Task{ID: runner.ID{Task: uint64(c.submissions)}, Class: class.String()}
	if err := c.onSubmit(&t); err != nil {
		return err
	}
	c.tasks = append(c.tasks, t)
	close(c.changed)
	c.changed = make(chan struct{})
	return nil
}

func (c *scriptedPool) Cancel(_ context.Context, id work.TaskID, why string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancelled = append(c.cancelled, why)
	c.tasks = slices.DeleteFunc(c.tasks, func(t Task) bool { return t.ID.Task == uint64(id) })
	return nil
}

// submitted takes the lock, because a sleep of the test does not order its read before a later submission.
func (c *scriptedPool) submitted() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.submissions
}

// after lets a request wait for a duration, and returns the number of submitted workers and the model's reason.
func (c *scriptedPool) after(t *testing.T, d time.Duration) (asked int, why string) {
	c.changed = make(chan struct{})
	e := New(Options{Pool: c, Scheduler: schedule.New(schedule.Config{QueueTimeout: -1, Autoscaled: true}), Log: slog.New(slog.DiscardHandler)})
	go e.Run(t.Context())
	e.ReplaceModels(resolvetest.Complete(resolve.Model{ModelSpec: apitype.ModelSpec{Name: "m"}}))
	go e.NewTicket(e.Catalogue().Find("m", ""), event.RequestArrived{}).WaitForEngine(t.Context()) //nolint:errcheck // it waits
	time.Sleep(d)
	all, _ := e.Statuses()
	return c.submitted(), all["m"].Reason
}

func TestRefusedWorkerIsResubmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &scriptedPool{}
		c.onSubmit = func(*Task) error {
			if c.submissions == 1 {
				return errors.New("not now")
			}
			return nil
		}
		if asked, _ := c.after(t, time.Minute); asked != 2 {
			t.Errorf("the pool was asked %d times", asked)
		}
	})
}

func TestFailingWorkersBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &scriptedPool{onSubmit: func(t *Task) error {
			t.FailedAt, t.Reason = work.TimeOf(time.Now()), work.Reason{Msg: "there is no secret"}
			return nil
		}}
		if asked, why := c.after(t, time.Hour); asked < 10 || asked > 20 || why != "there is no secret" {
			t.Errorf("the pool was asked %d times in an hour; %q", asked, why)
		}
	})
}

func TestReaddedModelGetsWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &scriptedPool{changed: make(chan struct{}), onSubmit: func(*Task) error { return nil }}
		e := New(Options{Pool: c, Scheduler: schedule.New(schedule.Config{Autoscaled: true}), Log: slog.New(slog.DiscardHandler)})
		go e.Run(t.Context())
		for _, all := range [][]resolve.Model{{{ModelSpec: apitype.ModelSpec{Name: "m", Pinned: true}}}, nil, {{ModelSpec: apitype.ModelSpec{Name: "m", Pinned: true}}}} {
			e.ReplaceModels(resolvetest.Complete(all...))
			time.Sleep(time.Second)
			if tasks, _ := c.Tasks(); len(tasks) != len(all) {
				t.Errorf("%d workers for %d models", len(tasks), len(all))
			}
		}
	})
}

func TestRepeatedRefusalIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		f := newFixture(t, testModel("m"))
		f.runInLoopAndWait(func() {
			f.Log = slog.New(slog.NewTextHandler(&log, nil))
			f.pool.onSubmit = func(*Task) error { return errors.New("not now") }
		})
		f.request("m")
		time.Sleep(time.Minute)
		synctest.Wait()
		if f.pool.submitted() < 2 || strings.Count(log.String(), "not now") != 1 {
			t.Errorf("after %d refusals, the log is %q", f.pool.submitted(), &log)
		}
	})
}

func TestWorkerIsSizedForEveryModelThatItMayRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wide, other, guest := testModel("wide"), testModel("wide2"), testModel("guest")
		wide.Scheduling.Workers = resolve.Class{Request: work.Request{GPUs: 2}, AnyUser: true}
		wide.Scheduling.Memory.WeightsMiB, other.Scheduling.Memory.WeightsMiB = 1000, 1000
		wide.Scheduling.FilesOn, other.Scheduling.Workers = []string{"node1"}, wide.Scheduling.Workers
		guest.Scheduling.Workers, guest.Scheduling.Memory = resolve.Class{Request: work.Request{GPUs: 1}, User: &work.User{UID: 1000}}, cost.Model{WeightsMiB: 50000, CanSleep: true}
		f := newFixture(t, wide, other, guest)
		f.request("wide")
		unittest.Equal(t, "fallbacks", f.fallbackClasses, map[string][]string{guest.Scheduling.Workers.String(): {wide.Scheduling.Workers.String()}})
		unittest.Equal(t, "host memory", f.pool.last.HostMiB, guest.Scheduling.Memory.HostMiBPerGPU())
		unittest.Equal(t, "hosts", f.pool.last.PreferHosts, wide.Scheduling.FilesOn)
	})
}

func TestLoadThatGetsNoGPUSaysWhy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.pool.onSubmit = func(task *Task) error { task.Reason.Msg = "all GPUs are held"; return nil }
		f.Load(f.Catalogue().Find("m", ""))
		time.Sleep(time.Hour)
		unittest.Contains(t, "reason", f.status("m").Reason, "the next worker is queued: all GPUs are held")
	})
}
