package endpoint

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/selector"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func testSelector(targets ...string) resolve.Model {
	return resolve.Model{ModelSpec: apitype.ModelSpec{Name: "chat", Targets: targets}}
}

// selectFor queues a request to the selector "chat".
func (f *fixture) selectFor(scope string, arrival event.RequestArrived) *Ticket {
	chat := f.Catalogue().Find("chat", "")
	ticket := f.NewTicket(f.Catalogue().FirstTarget(chat, "").Model, arrival)
	ticket.Scope = scope
	ticket.Select(Selection{Selector: chat, StoresScopes: true})
	f.runInLoop(ticket.queue)
	synctest.Wait()
	return ticket
}

func (f *fixture) outlook(target string) (o schedule.Outlook) {
	f.runInLoopAndWait(func() { o = f.outlookOf(target) })
	return o
}

func TestOverdueStartsEstimateGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := testModel("m")
		m.StartTimeout, m.WaitTimeout = "1h", "1h"
		f := newFixture(t, m)
		f.request("m")
		f.report()
		f.report(protocol.Status{ReplicaName: "m", State: phase.Cold, ChangingTo: phase.Awake})
		expected := f.outlook("m").Wait
		time.Sleep(expected / 2)
		unittest.Equal(t, "halfway", f.outlook("m"), schedule.Outlook{Wait: expected / 2, Coming: true})
		time.Sleep(2 * expected)
		unittest.Equal(t, "overdue", f.outlook("m"), schedule.Outlook{Wait: expected * 3 / 2, Coming: true, Overdue: true})
	})
}

// A model that fails at each start is started no more often for a wish than for the requests that name it.
func TestWishKeepsTheBackoff(t *testing.T) {
	startsFor := func(demand func(f *fixture)) (starts int) {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, testSelector("m"), testModel("m"))
			f.request("m").Finish()
			for range 600 {
				demand(f)
				time.Sleep(time.Second)
				if f.report(); len(f.desired().Engines) > 0 && f.desired().Engines[0].State == phase.Awake {
					starts++
					f.report(protocol.Status{ReplicaName: "m", State: phase.Cold, Failure: "it died"})
				}
			}
		})
		return starts
	}
	requested := startsFor(func(f *fixture) { f.request("m") })
	wished := startsFor(func(f *fixture) {
		f.runInLoopAndWait(func() { f.wishes.Add(f.now(), []selector.Skip{{Target: "m", Reason: selector.Failing}}, 0) })
	})
	if t.Logf("%d starts for wishes, and %d for requests", wished, requested); wished < 2 || wished > requested {
		t.Fail()
	}
}

func TestBacklogWaitsForThePreferredTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testSelector("big", "m"), testModel("big"), testModel("m"))
		f.serveOne().Finish()
		f.pool.onSubmit = func(*Task) error { return nil } // Further workers stay queued.
		unittest.Equal(t, "a person", f.selectFor("", event.RequestArrived{}).Choice().Name, "m")
		backlog := f.selectFor("", event.RequestArrived{Backlog: true})
		time.Sleep(time.Minute)
		unittest.Equal(t, "a batch", backlog.Choice().Name, "big")
	})
}

func TestWishEndsWithAnUnloadOrItsSelector(t *testing.T) {
	for what, end := range map[string]func(*fixture){
		"unload":  func(f *fixture) { f.Unload("big") },
		"removal": func(f *fixture) { f.ReplaceModels(resolvetest.Complete(testModel("big"), testModel("m"))) },
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, testSelector("big", "m"), testModel("big"), testModel("m"))
			isWished := func() (is bool) {
				f.runInLoopAndWait(func() { is = f.wishes.Pending() })
				return is
			}
			f.serveOne()
			f.selectFor("", event.RequestArrived{})
			unittest.Equal(t, "before the "+what, isWished(), true)
			end(f)
			unittest.Equal(t, "after the "+what, isWished(), false)
		})
	}
}

func TestChosenTargetLearnsOfANewScope(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := testModel("m")
		m.TracksScopes, m.Scopes.First = true, "ann"
		f := newFixture(t, testSelector("big", "m"), testModel("big"), m)
		f.serveOne()
		unittest.Equal(t, "its scope", outcome(f.selectFor("ann", event.RequestArrived{})), "http://127.0.0.1:1")
		unittest.Equal(t, "another", outcome(f.selectFor("bob", event.RequestArrived{})), ErrNewScope.Error())
	})
}

func TestAdapterIsATarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		adapter := resolve.Model{ModelSpec: apitype.ModelSpec{Name: "a", Base: "m", Adapter: "/a"}, AdapterID: "id"}
		f := newFixture(t, testSelector("big", "a", "m"), testModel("big"), testModel("m"), adapter)
		f.serveOne()
		ticket := f.selectFor("", event.RequestArrived{})
		unittest.Equal(t, "the target", ticket.Choice().Name, "a")
		f.report(awake(engine.LoadedAdapter{Adapter: adapter.AsAdapter(), Failure: "bad rank"}))
		unittest.Contains(t, "its outcome", outcome(ticket), "bad rank")
		ticket.PassOver(selector.Refused)
		f.runInLoop(ticket.queue)
		unittest.Equal(t, "its base's engine", (<-ticket.reply).engine.Adapter, nil)
		unittest.Equal(t, "the next target", ticket.Choice().Name, "m")
	})
}

func TestSelectorSeesAHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, small := testModel("m"), testModel("small")
		m.Scheduling.Memory.DeclaredLimitMiB, small.Scheduling.Memory.DeclaredLimitMiB = 1000, 1000
		f := newFixture(t, testSelector("m", "small"), m, small)
		f.serveOne().Finish()
		load, standIn := f.request("small"), awake()
		standIn.ReplicaName, standIn.Port = "small", standIn.Port+1
		f.report(awake(), standIn)
		load.Finish()

		hold := func() (*Ticket, context.Context) {
			ticket := f.selectFor("", event.RequestArrived{})
			e, err := ticket.await(t.Context())
			unittest.Contains(t, "await", err, "")
			ctx, cancel := context.WithCancelCause(t.Context())
			ticket.Hold(e, cancel)
			return ticket, ctx
		}
		held, ctx := hold()
		sent, _ := hold()
		unittest.Equal(t, "a hold that ends by itself", sent.EndHold(nil), true)
		unittest.Equal(t, "at first", f.outlook("m").Admits, true)
		time.Sleep(8 * time.Second)
		unittest.Equal(t, "a new request", f.selectFor("", event.RequestArrived{}).Choice().Skipped, []selector.Skip{{Target: "m", Reason: selector.Slow}})
		time.Sleep(4 * time.Second)
		unittest.Contains(t, "the held one", context.Cause(ctx), ErrMoved.Error())
		e, err := held.WaitForEngine(t.Context())
		unittest.Equal(t, "its next engine", fmt.Sprint(e.Name, err, held.Choice().Skipped), "small<nil> [{m queued}]")
		unittest.Equal(t, "what m was", fmt.Sprint(held.Choice().States), "map[{m queued}:busy]")
		unittest.Equal(t, "the one that was sent", sent.Choice().Name, "m")
		unittest.Equal(t, "afterwards", f.outlook("m").Admits, true)
	})
}
