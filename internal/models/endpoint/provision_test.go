package endpoint

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// full is a pool that gives no worker before a time.
type full struct{ until work.Time }

func (full) Tasks() ([]Task, <-chan struct{}) {
	return []Task{{ID: runner.ID{Task: 1}, Class: Class{}.String()}}, nil
}
func (full) Submit(context.Context, Class) error       { return nil }
func (full) Cancel(context.Context, work.TaskID) error { return nil }
func (f full) Starts(work.TaskID) work.Time            { return f.until }

// TestNoRoom: who waited in vain is told to come back when the pool expects a GPU to be free.
func TestNoRoom(t *testing.T) {
	for _, x := range []struct{ free, after time.Duration }{{time.Hour, 55 * time.Minute}, {0, 5 * time.Minute}} {
		synctest.Test(t, func(t *testing.T) {
			pool := full{}
			if x.free != 0 {
				pool.until = now().Add(x.free)
			}
			e := New(Options{Pool: pool, Scheduler: schedule.New(schedule.Config{})})
			go e.Run(t.Context())
			e.Serve([]Model{{ModelSpec: apitype.ModelSpec{Name: "m"}}})
			_, err := e.Ask(e.Catalogue().Find("m", ""), schedule.Ask{}).Engine(t.Context())
			if refused, is := errors.AsType[*work.Error](err); !is || refused.Code != work.CodeBusy || refused.Retry.Round(time.Second) != x.after {
				t.Errorf("got %v, expected to be told to wait for %s", err, x.after)
			}
		})
	}
}

// crew is a pool whose workers become what a test says.
type crew struct {
	full
	mu      sync.Mutex
	tasks   []Task
	asked   int // for how many workers
	changed chan struct{}
	becomes func(*Task) error
}

func (c *crew) Tasks() ([]Task, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.tasks), c.changed
}

func (c *crew) Submit(_ context.Context, class Class) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asked++
	t := Task{ID: runner.ID{Task: uint64(c.asked)}, Class: class.String()}
	if err := c.becomes(&t); err != nil {
		return err
	}
	c.tasks = append(c.tasks, t)
	close(c.changed)
	c.changed = make(chan struct{})
	return nil
}

func (c *crew) Cancel(_ context.Context, id work.TaskID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tasks = slices.DeleteFunc(c.tasks, func(t Task) bool { return t.ID.Task == uint64(id) })
	return nil
}

// after tells how many workers were asked for when somebody has waited so long for a model, and why it
// has none.
func (c *crew) after(t *testing.T, d time.Duration) (asked int, why string) {
	c.changed = make(chan struct{})
	e := New(Options{Pool: c, Scheduler: schedule.New(schedule.Config{Patience: -1}), Log: slog.New(slog.DiscardHandler)})
	go e.Run(t.Context())
	e.Serve([]Model{{ModelSpec: apitype.ModelSpec{Name: "m"}}})
	go e.Ask(e.Catalogue().Find("m", ""), schedule.Ask{}).Engine(t.Context()) //nolint:errcheck // it waits
	time.Sleep(d)
	all, _ := e.Statuses()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.asked, all["m"].Reason
}

// TestRefusedOnce: a worker that the pool refuses is asked for again, though nothing else happens.
func TestRefusedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &crew{}
		c.becomes = func(*Task) error {
			if c.asked == 1 {
				return errors.New("not now")
			}
			return nil
		}
		if asked, _ := c.after(t, time.Minute); asked != 2 {
			t.Errorf("the pool was asked %d times", asked)
		}
	})
}

// TestCannotStart: workers that fail before they are of any use are asked for more and more seldom, and
// it is said why.
func TestCannotStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &crew{becomes: func(t *Task) error {
			t.Failed, t.Why = now(), work.Reason{Msg: "there is no secret"}
			return nil
		}}
		if asked, why := c.after(t, time.Hour); asked < 10 || asked > 20 || why != "there is no secret" {
			t.Errorf("the pool was asked %d times in an hour; %q", asked, why)
		}
	})
}

// TestOnlyModel: the only model of its class is removed and added again, and gets a worker.
func TestOnlyModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &crew{changed: make(chan struct{}), becomes: func(*Task) error { return nil }}
		e := New(Options{Pool: c, Scheduler: schedule.New(schedule.Config{}), Log: slog.New(slog.DiscardHandler)})
		go e.Run(t.Context())
		for _, all := range [][]Model{{{ModelSpec: apitype.ModelSpec{Name: "m", Pinned: true}}}, nil, {{ModelSpec: apitype.ModelSpec{Name: "m", Pinned: true}}}} {
			e.Serve(all)
			time.Sleep(time.Second)
			if tasks, _ := c.Tasks(); len(tasks) != len(all) {
				t.Errorf("%d workers for %d models", len(tasks), len(all))
			}
		}
	})
}

func TestWorkersOfOldImagesGetTheirModelsSecrets(t *testing.T) {
	m := &Model{Class: Class{Image: "old"}}
	m.Name, m.Secrets = "m", []string{"TOKEN"}
	e, class := New(Options{}), m.Class.String()
	e.models = map[string]*Model{"m": m}
	e.tickets[1] = e.Ask(m, schedule.Ask{})
	for _, outdated := range []bool{false, true} {
		e.outdated[class] = outdated
		if got := e.workerSecrets(m.Class); len(got) > 0 != outdated {
			t.Errorf("outdated is %t, and the worker gets the secrets %v", outdated, got)
		}
	}
}
