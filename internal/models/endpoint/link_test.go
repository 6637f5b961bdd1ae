package endpoint

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// one is a pool with one worker, which says what a test says and keeps what it is told.
type one struct {
	full
	told   chan string
	breaks chan error // the next that is said fails so
}

func (one) Tasks() ([]Task, <-chan struct{}) {
	return []Task{{ID: runner.ID{Task: 1}, Class: Class{}.String(), Runs: true}}, nil
}

func (one) Logs(context.Context, runner.ID, runner.LogOptions) (runner.Log, error) {
	return nil, errors.New("the test says it")
}
func (o one) Input(context.Context, runner.ID) (runner.Input, error) { return o, nil }
func (one) Dial(context.Context, runner.ID, int) (net.Conn, error)   { return nil, errors.ErrUnsupported }
func (one) Close() error                                             { return nil }
func (one) Taken() (int64, bool)                                     { return 0, false }
func (one) End(context.Context) error                                { return nil }

func (o one) Write(b []byte) (int, error) {
	select {
	case err := <-o.breaks:
		return 0, err
	default:
		o.told <- string(b)
		return len(b), nil
	}
}

func (o one) start(t *testing.T) *Endpoint {
	e := New(Options{Pool: o, Programs: o, Scheduler: schedule.New(schedule.Config{}), Log: slog.New(slog.DiscardHandler)})
	go e.Run(t.Context())
	e.Serve([]Model{{ModelSpec: apitype.ModelSpec{Name: "m"}}})
	synctest.Wait()
	return e
}

func (e *Endpoint) says(s protocol.Status) {
	s.Model = "m"
	e.read(func() {
		e.workers[1].applyReport(protocol.Report{Revision: e.workers[1].revision, Engines: []protocol.Status{s}})
	})
}

// TestEndsSlowly: who is sent to an engine that has died, while its worker still ends the rest of it, gets the next.
func TestEndsSlowly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := one{told: make(chan string, 1000)}
		e := o.start(t)
		e.says(protocol.Status{State: schedule.Awake, Port: 1})
		e.says(protocol.Status{State: schedule.Awake, Changes: schedule.Cold, Port: 1})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // later a worker that idles may start it by itself
		defer cancel()
		go func() {
			time.Sleep(time.Second)
			for len(o.told) > 0 {
				<-o.told
			}
			e.says(protocol.Status{State: schedule.Cold, Why: "it died"})
			for said := range o.told {
				if strings.Contains(said, `"state":"awake"`) {
					e.says(protocol.Status{State: schedule.Awake, Port: 2})
					return
				}
			}
		}()
		got, err := e.Ask(e.Catalogue().Find("m", ""), schedule.Ask{}).Engine(ctx)
		close(o.told)
		if err != nil || got.URL != "http://127.0.0.1:2" {
			t.Errorf("got %q, %v", got.URL, err)
		}
	})
}

// TestNotKnownYet: a worker is told nothing before it has said what it runs, as that would end it.
func TestNotKnownYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := one{told: make(chan string, 100)}
		e := o.start(t)
		e.Serve([]Model{{ModelSpec: apitype.ModelSpec{Name: "m"}}, {ModelSpec: apitype.ModelSpec{Name: "another"}}})
		synctest.Wait()
		for len(o.told) > 0 {
			if said := <-o.told; said != "\n" {
				t.Errorf("it was told %s", said)
			}
		}
		e.says(protocol.Status{State: schedule.Awake, Port: 1})
		synctest.Wait()
		if len(o.told) != 1 {
			t.Errorf("it was told %d times what its models are like now", len(o.told))
		}
	})
}

// TestAskedFirst: who asks after a restart, before a worker has said what it runs, gets its engine whole.
func TestAskedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := one{told: make(chan string, 100)}.start(t)
		go func() {
			time.Sleep(time.Second)
			e.says(protocol.Status{State: schedule.Awake, Port: 1})
		}()
		if got, err := e.Ask(e.Catalogue().Find("m", ""), schedule.Ask{}).Engine(t.Context()); err != nil || got.Instance == "" {
			t.Errorf("got %+v, %v", got, err)
		}
	})
}

// TestToldAgain: what a worker should run is told again on a new connection, as the old one may have lost
// it. It counts as newer than what the worker knows, though the clock was set back.
func TestToldAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := one{told: make(chan string, 100), breaks: make(chan error)}
		e := o.start(t)
		const ahead = 1 << 62
		e.read(func() { e.workers[1].applyReport(protocol.Report{Revision: ahead}) })
		time.Sleep(20 * time.Second) // until its model is started ahead
		for len(o.told) > 1 {
			<-o.told
		}
		said := <-o.told
		var w protocol.Want
		if err := json.Unmarshal([]byte(said), &w); err != nil || w.Revision <= ahead {
			t.Errorf("it was told %s (%v)", said, err)
		}
		o.breaks <- errors.New("it is gone") // with the next that is said, and that has nothing new
		if again := <-o.told; again != "\n"+said {
			t.Errorf("it was told %q, and then %q", said, again)
		}
	})
}

func TestCacheUseIsShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := one{told: make(chan string, 100)}.start(t)
		e.says(protocol.Status{State: schedule.Awake, Port: 1})
		e.read(func() { e.workers[1].applyUsage(protocol.Usage{Engine: "m", KV: 0.5, Queries: 4, Hits: 3}) })
		if all, _ := e.Statuses(); all["m"].Cache == nil || *all["m"].Cache != (apitype.ModelCache{KVUse: 0.5, PrefixHits: 0.75}) {
			t.Errorf("got %+v", all["m"].Cache)
		}
	})
}
