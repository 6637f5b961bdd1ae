package control

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// listedPool has the workers that the test gives it, and notes the calls.
type listedPool struct {
	workers []Worker
	calls   []string
}

func (p *listedPool) Workers() []Worker     { return p.workers }
func (p *listedPool) Submit(class string)   { p.calls = append(p.calls, "submit "+class) }
func (p *listedPool) Cancel(id work.TaskID) { p.calls = append(p.calls, fmt.Sprint("cancel ", id)) }
func (p *listedPool) Diagnose(w Worker)     { p.calls = append(p.calls, fmt.Sprint("diagnose ", w.ID)) }

func TestWorkerThatCannotStartFailsItsRevision(t *testing.T) {
	for _, w := range []Worker{
		{ID: 1, Class: "new", Failed: true, Reason: work.Reason{Code: work.StartFailed}},
		{ID: 1, Class: "new", StartFailure: "no such image"},
	} {
		p := &listedPool{}
		c := New(schedule.New(schedule.Config{Autoscaled: true}), p)
		c.Step(1, event.ModelsChanged{All: []event.Model{{Name: "m", Class: event.Class{Name: "new"}, Pinned: true, OnTrial: true}}})
		p.workers = []Worker{w}
		c.Submitted(1, "new", nil)
		out, last := c.Step(1, nil), "cancel 1"
		if w.Failed {
			unittest.Equal(t, "backoff", c.Next(), work.Time(1).Add(SubmitBackoff))
			c.Diagnosed(w, "no such image")
			out, last = c.Step(1, nil), "diagnose 1"
		}
		unittest.Equal(t, "failed", slices.Contains(out, event.Command(event.RevisionTried{Model: "m", Failure: "no such image"})), true)
		c.Step(2, event.ModelsChanged{})
		unittest.Equal(t, "calls", p.calls, []string{"submit new", last})
	}
}

func TestRefusalIsAFaultOnlyIfItWouldRepeat(t *testing.T) {
	for want, err := range map[string]error{"over quota": work.OverLimitf("over quota"), "": errors.New("the store is away")} {
		c := New(schedule.New(schedule.Config{Autoscaled: true}), &listedPool{})
		c.Submitted(1, "class", err)
		unittest.Equal(t, err.Error(), c.Shortage("class").Fault, want)
	}
}

func TestQueuedWorkerOfARemovedModelIsCancelled(t *testing.T) {
	pool := &listedPool{workers: []Worker{{ID: 7, Class: "gone"}}}
	c := New(schedule.New(schedule.Config{Autoscaled: true}), pool)
	c.PoolChanged()
	c.Step(1, event.ModelsChanged{})
	unittest.Equal(t, "calls", pool.calls, []string{"cancel 7"})
}
