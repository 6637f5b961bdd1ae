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
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// singleWorker is a pool with one running worker, whose input goes to a channel.
type singleWorker struct {
	fullPool
	written     chan string
	writeErrors chan error // fails the next write
}

func (singleWorker) Tasks() ([]Task, <-chan struct{}) {
	return []Task{{ID: runner.ID{Task: 1}, Class: resolve.Class{}.String(), Running: true}}, nil
}

func (singleWorker) Logs(context.Context, runner.ID, runner.LogOptions) (runner.Log, error) {
	return nil, errors.New("the test says it")
}
func (o singleWorker) Input(context.Context, runner.ID) (runner.Input, error) { return o, nil }
func (singleWorker) Dial(context.Context, runner.ID, int) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}
func (singleWorker) Close() error                { return nil }
func (singleWorker) BytesWritten() (int64, bool) { return 0, false }
func (singleWorker) End(context.Context) error   { return nil }

func (o singleWorker) Write(b []byte) (int, error) {
	select {
	case err := <-o.writeErrors:
		return 0, err
	default:
		o.written <- string(b)
		return len(b), nil
	}
}

func (o singleWorker) start(t *testing.T) *Endpoint {
	e := New(Options{Pool: o, Programs: o, Scheduler: schedule.New(schedule.Config{Autoscaled: true}), Log: slog.New(slog.DiscardHandler)})
	go e.Run(t.Context())
	e.ReplaceModels(resolvetest.Complete(resolve.Model{ModelSpec: apitype.ModelSpec{Name: "m"}}))
	synctest.Wait()
	return e
}

func (e *Endpoint) reportEngine(s protocol.Status) {
	s.ReplicaName = "m"
	e.runInLoopAndWait(func() {
		s.StateRevision = e.workers[1].revision
		e.workers[1].applyReport(protocol.Report{ProtocolVersion: protocol.Version, Revision: e.workers[1].revision, Engines: []protocol.Status{s}})
	})
}

func TestRequestForDyingEngineGetsTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := singleWorker{written: make(chan string, 1000)}
		e := o.start(t)
		e.reportEngine(protocol.Status{State: phase.Awake, Port: 1})
		e.reportEngine(protocol.Status{State: phase.Awake, ChangingTo: phase.Cold, Port: 1})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // later a worker that idles may start it by itself
		defer cancel()
		go func() {
			time.Sleep(time.Second)
			for len(o.written) > 0 {
				<-o.written
			}
			e.reportEngine(protocol.Status{State: phase.Cold, Failure: "it died"})
			for said := range o.written {
				if strings.Contains(said, `"state":"awake"`) {
					e.reportEngine(protocol.Status{State: phase.Awake, Port: 2})
					return
				}
			}
		}()
		got, err := e.NewTicket(e.Catalogue().Find("m", ""), event.RequestArrived{}).WaitForEngine(ctx)
		close(o.written)
		if err != nil || got.URL != "http://127.0.0.1:2" {
			t.Errorf("got %q, %v", got.URL, err)
		}
	})
}

// An empty desired state would stop the engines that the worker already runs.
func TestNoDesiredStateBeforeFirstReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := singleWorker{written: make(chan string, 100)}
		e := o.start(t)
		e.ReplaceModels(resolvetest.Complete(resolve.Model{ModelSpec: apitype.ModelSpec{Name: "m"}}, resolve.Model{ModelSpec: apitype.ModelSpec{Name: "another"}}))
		synctest.Wait()
		for len(o.written) > 0 {
			if said := <-o.written; said != "\n" {
				t.Errorf("the worker received %s, want only keep-alives", said)
			}
		}
		e.reportEngine(protocol.Status{State: phase.Awake, Port: 1})
		synctest.Wait()
		if len(o.written) != 1 {
			t.Errorf("the desired state was sent %d times", len(o.written))
		}
	})
}

func TestRequestBeforeFirstReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := singleWorker{written: make(chan string, 100)}.start(t)
		go func() {
			time.Sleep(time.Second)
			e.reportEngine(protocol.Status{State: phase.Awake, Port: 1})
		}()
		if got, err := e.NewTicket(e.Catalogue().Find("m", ""), event.RequestArrived{}).WaitForEngine(t.Context()); err != nil || got.Instance == "" {
			t.Errorf("got %+v, %v", got, err)
		}
	})
}

// Its revision must exceed the worker's, even if the clock was set back.
func TestDesiredStateIsResentAfterReconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := singleWorker{written: make(chan string, 100), writeErrors: make(chan error)}
		e := o.start(t)
		const ahead = 1 << 62
		e.runInLoopAndWait(func() { e.workers[1].applyReport(protocol.Report{ProtocolVersion: protocol.Version, Revision: ahead}) })
		time.Sleep(20 * time.Second) // until its model is started ahead
		for len(o.written) > 1 {
			<-o.written
		}
		said := <-o.written
		var w protocol.DesiredState
		if err := json.Unmarshal([]byte(said), &w); err != nil || w.Revision <= ahead {
			t.Errorf("the worker received %s (%v), want a newer revision", said, err)
		}
		o.writeErrors <- errors.New("it is gone") // The next write is a keep-alive.
		if again := <-o.written; again != "\n"+said {
			t.Errorf("the worker received %q, then %q; want the same state resent", said, again)
		}
	})
}

func TestCacheUseIsShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := singleWorker{written: make(chan string, 100)}.start(t)
		e.reportEngine(protocol.Status{State: phase.Awake, Port: 1})
		e.runInLoopAndWait(func() { e.workers[1].applyUsage(protocol.Usage{Engine: "m", KV: 0.5, Queries: 4, Hits: 3}) })
		if all, _ := e.Statuses(); all["m"].Cache == nil || *all["m"].Cache != (apitype.ModelCache{KVUse: 0.5, PrefixHits: 0.75}) {
			t.Errorf("got %+v", all["m"].Cache)
		}
	})
}

func TestSleeperOnDiskIsReadAheadOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := singleWorker{written: make(chan string, 1000)}
		e := o.start(t)
		e.reportEngine(protocol.Status{State: phase.Asleep, OnDisk: true, Port: 1})
		readsAhead := func(change func(*workerLink)) (listedCold bool) {
			e.runInLoopAndWait(func() {
				change(e.workers[1])
				e.workers[1].sendDesiredState()
			})
			for synctest.Wait(); len(o.written) > 0; {
				listedCold = strings.Contains(<-o.written, `"state":"cold"`)
			}
			return listedCold
		}
		if !readsAhead(func(l *workerLink) {
			l.applyCommand(event.SetEngineState{EngineName: "m", State: phase.Asleep, ToDisk: true})
			l.prefetch = "m"
		}) {
			t.Error("a sleeper's files are not read ahead")
		}
		if readsAhead(func(l *workerLink) {
			l.applyCommand(event.SetEngineState{EngineName: "m", State: phase.Awake})
			l.applyCommand(event.SetEngineState{EngineName: "m", State: phase.Asleep, ToDisk: true})
		}) {
			t.Error("they are read again at its next sleep")
		}
	})
}
