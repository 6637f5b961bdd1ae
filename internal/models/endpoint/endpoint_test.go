package endpoint

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// fixture is a running endpoint, whose workers start at once and report what the test tells them to. It needs synctest.
type fixture struct {
	*Endpoint
	t     *testing.T
	pool  *scriptedPool
	input chan string
	want  protocol.DesiredState
}

func testModel(name string) resolve.Model {
	return resolve.Model{ModelSpec: apitype.ModelSpec{Name: name, Command: []string{"serve", name}}, Launching: resolve.Launching{APIKey: "key of " + name}}
}

func newFixture(t *testing.T, models ...resolve.Model) *fixture {
	f := &fixture{t: t, input: make(chan string, 1000)}
	f.pool = &scriptedPool{changed: make(chan struct{}), onSubmit: func(task *Task) error {
		task.Running = true
		task.DeviceMiB, task.SliceMiB = 80000, 40000
		return nil
	}}
	f.Endpoint = New(Options{
		Pool: f.pool, Programs: singleWorker{written: f.input}, Scheduler: schedule.New(schedule.Config{NoPrewarm: true, Autoscaled: true}), Log: slog.New(slog.DiscardHandler),
	})
	go f.Run(t.Context())
	f.ReplaceModels(resolvetest.Complete(models...))
	synctest.Wait()
	return f
}

// request queues a request. Its reply stays in the ticket.
func (f *fixture) request(model string) *Ticket {
	ticket := f.NewTicket(f.Catalogue().Find(model, ""), event.RequestArrived{})
	f.runInLoop(ticket.queue)
	synctest.Wait()
	return ticket
}

// outcome returns the URL of a request's engine, its error, or "" while it waits.
func outcome(ticket *Ticket) string {
	synctest.Wait()
	select {
	case r := <-ticket.reply:
		if r.err != nil {
			return r.err.Error()
		}
		return r.engine.URL
	default:
		return ""
	}
}

// desired returns the last desired state that was sent to a worker.
func (f *fixture) desired() protocol.DesiredState {
	synctest.Wait()
	for len(f.input) > 0 {
		var want protocol.DesiredState
		if json.Unmarshal([]byte(<-f.input), &want) == nil {
			f.want = want
		}
	}
	return f.want
}

// report delivers a report of worker 1 that acknowledges the last desired state.
func (f *fixture) report(engines ...protocol.Status) {
	r := protocol.Report{ProtocolVersion: protocol.Version, Revision: f.desired().Revision, GPUMiB: 80000, HostMiB: 1 << 20, HostFreeMiB: 1 << 16, Engines: engines}
	r.PublicKey = protocol.NewKey().PublicKey().Bytes()
	for i := range engines {
		engines[i].StateRevision = r.Revision
	}
	f.runInLoop(func() { f.workers[1].applyReport(r) })
	synctest.Wait()
}

func awake(adapters ...engine.LoadedAdapter) protocol.Status {
	return protocol.Status{ReplicaName: "m", State: phase.Awake, Port: 1, HostMiB: 100, Adapters: adapters}
}

// serveOne starts the model "m" for a request, which is then running.
func (f *fixture) serveOne() *Ticket {
	ticket := f.request("m")
	f.report()
	f.report(awake())
	unittest.Equal(f.t, "engine", outcome(ticket), "http://127.0.0.1:1")
	return ticket
}

func (f *fixture) status(model string) apitype.Model {
	synctest.Wait()
	all, _ := f.Statuses()
	return all[model]
}

func TestColdStartAndUnload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, lessons, reports := testModel("m"), 0, 0
		m.Secrets = []string{"TOKEN"}
		f := newFixture(t, m, testModel("other"))
		f.ReadSecrets = func([]string) ([]string, error) { return []string{"TOKEN=x"}, nil }
		f.OnLearned = func(*resolve.Model, catalog.LearnedMemory) { lessons++ }
		f.OnReport = func(Task, []protocol.Status) { reports++ }
		ticket := f.request("m")
		unittest.Equal(t, "before the first report", f.status("m").Reason, "waiting for GPU memory")
		f.report()
		unittest.Equal(t, "limit", f.desired().LimitMiB, 40000)
		unittest.Equal(t, "command", f.desired().Engines[0].Command, m.Command)
		unittest.Equal(t, "has secrets", len(f.desired().Engines[0].SealedSecrets) > 0, true)
		f.report(protocol.Status{ReplicaName: "m", State: phase.Cold, ChangingTo: phase.Awake})
		unittest.Contains(t, "while it starts", f.status("m").Reason, "health check")
		unittest.Equal(t, "ledger", f.Ledgers()[0].Engines[0].Changes, "awake")
		unittest.Equal(t, "has an engine", ticket.HasEngine(), true)

		f.report(awake())
		all, switches := f.Statuses()
		unittest.Equal(t, "states", all["m"].State+" "+all["other"].State, "awake cold")
		unittest.Equal(t, "running, switches, lessons, reports", []int{all["m"].Running, int(switches), lessons, reports}, []int{1, 1, 1, 3})
		unittest.Equal(t, "awake engines", len(f.AwakeEngines("m")), 1)
		unittest.Equal(t, "host memory", f.Ledgers()[0].HostCapacityMiB, 1<<16+100)

		ticket.Finish()
		f.Unload("m")
		unittest.Equal(t, "after Unload", f.desired().Engines, nil)
		f.report()
		unittest.Equal(t, "slots", len(f.workers[1].slots), 0)
	})
}

func TestWorkerOfRemovedModelFinishesItsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		ticket := f.serveOne()
		f.ReplaceModels(nil)
		unittest.Equal(t, "ends during the request", f.desired().Exit, false)
		ticket.Finish()
		f.report()
		unittest.Equal(t, "ends afterwards", f.desired().Exit, true)
		time.Sleep(releaseTimeout + time.Second)
		f.runInLoopAndWait(func() { f.syncWorkers() })
		unittest.Equal(t, "workers left", len(f.workers), 0)
	})
}

func TestRestartedWorkerLosesItsEngines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.serveOne().Finish()
		reported := -1
		f.runInLoopAndWait(func() {
			f.OnReport = func(_ Task, engines []protocol.Status) { reported = len(engines) }
			old := f.workers[1]
			f.pool.tasks[0].ID.Epoch++
			f.syncWorkers()
			old.applyReport(protocol.Report{ProtocolVersion: protocol.Version, Engines: []protocol.Status{awake()}})
		})
		unittest.Equal(t, "reported engines", reported, 0)
		unittest.Equal(t, "ledgers", f.Ledgers(), nil)
	})
}

func TestAdoptedEngineKeepsKeyOfItsFirstModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"), testModel("first"))
		f.request("m")
		reloaded := awake()
		reloaded.StartedAs = "first"
		f.report(reloaded, protocol.Status{ReplicaName: "first", State: phase.Cold})
		unittest.Equal(t, "key", f.AwakeEngines("m")[0].Key, "key of first")
		unittest.Equal(t, "slots", len(f.workers[1].slots), 1)
	})
}

func TestRunCommandsBecomeDesiredState(t *testing.T) {
	next := testModel("next")
	next.Launching.WeightsDir = "/next"
	next.Scheduling.Memory = cost.Model{KVBytesPerToken: 1 << 20, ContextTokens: 100, AutoContext: true}
	all := resolvetest.Complete(testModel("m"), next)
	l := &workerLink{e: &Endpoint{models: map[string]*resolve.Model{"m": all[0], "next": all[1]}}, slots: map[string]*engineSlot{}}
	l.Devices = []string{"a", "b"}
	l.report = protocol.Report{ProtocolVersion: protocol.Version, GPUMiB: 500}
	l.applyCommand(event.SetEngineState{EngineName: "m", State: phase.Awake})
	l.applyCommand(event.SetEngineState{EngineName: "next", State: phase.Awake, ReloadFrom: "m", FirstDevice: 1, DeviceCount: 1, KVMiB: 200})
	unittest.Equal(t, "reload", l.slots["next"].Engine, protocol.Engine{
		ReplicaName: "next", Kind: "command", Command: next.Command, State: phase.Awake, ReloadFrom: "m", Weights: "/next", APIKey: "key of m",
		KVMiB: 200, KVTokens: 200, Placement: protocol.Placement{FirstDevice: 1, DeviceCount: 1},
	})
	l.applyCommand(event.SetEngineState{EngineName: "next", State: phase.Awake, KVMiB: 50})
	unittest.Equal(t, "a cache that is too small to set", []int64{l.slots["next"].KVMiB, l.slots["next"].GPUMiB}, []int64{0, 500})
}

func TestStartFailuresReachTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		secret := testModel("secret")
		secret.Secrets = []string{"TOKEN"}
		f := newFixture(t, testModel("m"), secret)
		f.ReadSecrets = func([]string) ([]string, error) { return nil, errors.New("TOKEN is not set") }
		unittest.Contains(t, "missing secret", outcome(f.request("secret")), "cannot start: TOKEN is not set")

		f.pool.onSubmit = func(*Task) error { return work.OverLimitf("over quota") }
		unittest.Contains(t, "refused worker", outcome(f.request("m")), "cannot start: over quota")

		f.pool.onSubmit = func(task *Task) error {
			task.FailedAt, task.Reason = work.TimeOf(time.Now()), work.StartFailed.Reasonf("no image")
			return nil
		}
		unittest.Contains(t, "failed worker", outcome(f.request("m")), "its worker failed: no image")
		f.Load(f.Catalogue().Find("m", ""))
		synctest.Wait()
		workers, _ := f.pool.Tasks()
		unittest.Equal(t, "workers after Load skipped the backoff", len(workers), 2)
		time.Sleep(time.Hour)
		unittest.Contains(t, "reason", f.status("m").Reason, "no image")
	})
}

func TestAdapterIsLoadedBeforeItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		adapter := resolve.Model{ModelSpec: apitype.ModelSpec{Name: "a", Base: "m", Adapter: "/a"}, AdapterID: "id"}
		f := newFixture(t, testModel("m"), adapter)
		f.serveOne()
		ticket := f.request("a")
		unittest.Equal(t, "before it is loaded", outcome(ticket), "")
		f.report(awake(engine.LoadedAdapter{Adapter: adapter.AsAdapter(), Failure: "bad rank"}))
		unittest.Contains(t, "failed", outcome(ticket), "cannot be loaded: bad rank")
		ticket.Finish()
		f.report(awake())

		ticket = f.request("a")
		f.report(awake(engine.LoadedAdapter{Adapter: adapter.AsAdapter()}))
		unittest.Equal(t, "loaded", outcome(ticket), "http://127.0.0.1:1")
		time.Sleep(2 * cost.AdapterTTL)
		unittest.Equal(t, "in use", f.desired().Engines[0].Adapters, []engine.Adapter{adapter.AsAdapter()})
		ticket.Finish()
		time.Sleep(cost.AdapterTTL + 2*time.Minute)
		unittest.Equal(t, "expired", f.desired().Engines[0].Adapters, nil)
	})
}

// streamingEngine responds at once, with a body that the test writes.
type streamingEngine struct{ body io.ReadCloser }

func (e streamingEngine) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, ContentLength: -1, Body: e.body}, nil
}

func TestSilenceIsReportedToTheWorker(t *testing.T) {
	for _, c := range []struct {
		method, chunk string
		want          time.Duration
	}{{http.MethodPost, ": ping\n", 10 * time.Second}, {http.MethodPost, "data: x\n", 0}, {http.MethodGet, ": ping\n", 0}} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, testModel("m"))
			f.serveOne()
			body, stream := io.Pipe()
			defer stream.Close()
			m := f.workers[1].slots["m"].transport
			m.next = streamingEngine{body}
			resp, err := m.RoundTrip(&http.Request{Method: c.method})
			unittest.Contains(t, "RoundTrip", err, "")
			defer resp.Body.Close()
			go func(body io.Reader) { _, _ = io.ReadAll(body) }(resp.Body)
			for range 3 {
				fmt.Fprint(stream, c.chunk)
				time.Sleep(5 * time.Second)
			}
			unittest.Equal(t, c.method+" "+c.chunk, f.desired().Engines[0].WaitSinceOutput, c.want)
		})
	}
}

func TestNearNames(t *testing.T) {
	private := testModel("qwen2")
	private.Tenants = []string{"other"}
	c := newCatalogue(resolvetest.Complete(testModel("qwan"), testModel("Qwen3-8B-Instruct"), testModel("mistral"), private))
	unittest.Equal(t, "suggestions", c.SimilarNames("qwen", "team"), []string{"qwan", "Qwen3-8B-Instruct"})
}

func TestPreemptedWorkerIsReleasedWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.serveOne().Finish()
		f.runInLoopAndWait(func() {
			r := f.workers[1].report
			r.ExitDeadline = time.Now().Add(time.Minute)
			f.workers[1].applyReport(r)
		})
		unittest.Equal(t, "ends", f.desired().Exit, true)
	})
}

func TestNextModelIsPrefetched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"), testModel("next"))
		f.serveOne()
		f.pool.onSubmit = func(*Task) error { return nil } // Further workers stay queued.
		f.request("next")
		time.Sleep(10 * time.Second)
		next := f.desired().Engines[1]
		unittest.Equal(t, "desired state", next.ReplicaName+" "+string(next.State), "next cold")
	})
}

func TestLoadAndSleepOnCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		for range 2 {
			f.Load(f.Catalogue().Find("m", ""))
		}
		f.report()
		unittest.Equal(t, "queued loads", len(f.tickets), 1)
		sleeper := awake()
		sleeper.CanSleep = true
		f.report(sleeper)
		f.Sleep("m")
		if got := f.desired().Engines[0]; got.State != phase.Asleep || got.CheckRevision == 0 {
			t.Errorf("got %+v, want it asleep, with a check at its next wake", got)
		}
	})
}
