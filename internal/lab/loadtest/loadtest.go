// Package loadtest loads a running server in the scenarios of MLPerf's LoadGen, and reports latency
// percentiles and LoadGen's verdict.
//
// The scenarios are SingleStream (one query at a time), MultiStream (likewise, with several submissions in each query),
// Server (Poisson arrivals, open loop) and Offline (a fixed number of clients, closed loop).
//
// Run measures task submission: POST /v1/tasks returns once the task is in the journal. RunModel and
// FindPeak measure TTFT and time per output token at the model endpoint. A run keeps a few words of
// memory for each query.
package loadtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// API is the part of *client.Client that a load test uses.
type API interface {
	Submit(ctx context.Context, spec apitype.TaskSpec, key string) (apitype.Task, error)
	Cancel(ctx context.Context, id uint64) (apitype.Task, error)
}

// Options configure a run. Zero values mean the defaults.
type Options struct {
	Scenario     Scenario      // default Offline
	Clients      int           // concurrent clients in Offline; default 64
	Duration     time.Duration // minimum; default 1 min
	Queries      int           // minimum; default 100
	QPS          float64       // arrival rate in Server; default 100
	LatencyLimit time.Duration // limit of the p99 latency in Server; default 100 ms
	Seed         uint64        // for arrival times and the choice of shapes
	Shapes       string        // the set of job sizes (see Shape): plain (one GPU, the default), training, inference or mixed
	PoolSize     PoolSize      // jobs are scaled down to fit the pool
	Tenant       string
	Pool         string
	RunTasks     bool // run the tasks, whose command is `true`, instead of submitting them on hold
	KeepTasks    bool // leave acknowledged tasks in the queue

	// Progress, if not nil, is called as the run advances.
	Progress func(done, total int)
}

func (o Options) withDefaults() Options {
	o.Scenario = cmp.Or(o.Scenario, Offline)
	o.Clients = cmp.Or(o.Clients, 64)
	o.Queries = cmp.Or(o.Queries, 100)
	o.Duration = cmp.Or(o.Duration, time.Minute)
	o.LatencyLimit = cmp.Or(o.LatencyLimit, 100*time.Millisecond)
	o.QPS = cmp.Or(o.QPS, 100)
	o.Shapes = cmp.Or(o.Shapes, "plain")
	return o
}

// Result is the outcome of a run.
type Result struct {
	Scenario   Scenario `json:"scenario"`
	Clients    int      `json:"clients"` // maximum concurrency; 0 means unbounded
	Shapes     string   `json:"shapes"`
	Scaled     int      `json:"scaled"` // number of shapes that were scaled down
	Held       bool     `json:"held"`   // the tasks were submitted on hold, so none ran
	Seed       uint64   `json:"seed"`
	Queries    int      `json:"queries"`
	Acked      int      `json:"acknowledged"` // submissions
	Refused    int      `json:"refused"`      // the server answered with an error
	Failed     int      `json:"failed"`       // the server did not answer
	FirstError string   `json:"first_refusal,omitempty"`
	DurationS  float64  `json:"lasted_s"`
	AckedPerS  float64  `json:"acknowledged_per_s"`
	Latency    Latency  `json:"latency_ms"` // of queries
	// EstimateMS is LoadGen's "early stopping" estimate of the latency percentile (see verdict.go). It is set only in
	// SingleStream and MultiStream, and only if the run had enough queries.
	EstimateMS float64 `json:"estimate_ms,omitempty"`
	QPS        float64 `json:"qps,omitempty"`      // target rate in Server
	BoundMS    float64 `json:"bound_ms,omitempty"` // in Server
	Late       int     `json:"late,omitempty"`     // queries over the bound
	Verdict    Verdict `json:"verdict"`
	Soak       *Soak   `json:"soak,omitempty"`
}

// loadRun is the state of a run.
type loadRun struct {
	api   API
	opts  Options
	specs []apitype.TaskSpec
	began time.Time

	mu        sync.Mutex
	rng       *rand.Rand
	totals    Result
	latencies []time.Duration
}

// Run sends queries and returns the result. It fails if ctx ends, or if no submission was
// acknowledged.
func Run(ctx context.Context, api API, o Options) (*Result, error) {
	l, err := newLoad(api, o.withDefaults())
	if err != nil {
		return nil, err
	}
	l.began = time.Now()
	var elapsed time.Duration
	switch l.opts.Scenario {
	case SingleStream:
		elapsed, err = l.stream(ctx, 1)
	case MultiStream:
		elapsed, err = l.stream(ctx, samplesPerQuery)
	case Server:
		elapsed, err = l.opts.runServer(ctx, func(due time.Time) { l.query(ctx, due, 1) })
	case Offline:
		elapsed, err = l.opts.runOffline(ctx, func(due time.Time) { l.query(ctx, due, 1) })
	}
	if err != nil {
		return nil, err
	}
	return l.result(elapsed)
}

func newLoad(api API, o Options) (*loadRun, error) {
	l := &loadRun{api: api, opts: o, rng: stats.NewRand(o.Seed, 1)}
	l.totals = Result{Scenario: o.Scenario, Shapes: o.Shapes, Held: !o.RunTasks, Seed: o.Seed}
	switch o.Scenario {
	case SingleStream:
		l.totals.Clients = 1
	case MultiStream:
		l.totals.Clients = samplesPerQuery
	case Offline:
		l.totals.Clients = o.Clients
	case Server:
		l.totals.QPS = o.QPS
		l.totals.BoundMS = millis(o.LatencyLimit)
	default:
		return nil, fmt.Errorf("scenario %q is not known: use one of %v", o.Scenario, Scenarios())
	}
	if o.Shapes == "plain" {
		l.specs = []apitype.TaskSpec{{Name: "loadtest", GPUs: "1"}}
	}
	for _, s := range Shapes() {
		if s.Class == o.Shapes || o.Shapes == "mixed" {
			spec, scaled := s.spec(o.PoolSize)
			l.specs = append(l.specs, spec)
			if scaled {
				l.totals.Scaled++
			}
		}
	}
	if len(l.specs) == 0 {
		return nil, fmt.Errorf("shapes %q are not known: use plain, training, inference or mixed", o.Shapes)
	}
	for i := range l.specs {
		x := &l.specs[i]
		x.Tenant = o.Tenant
		x.Pool = o.Pool
		x.Hold = !o.RunTasks
		x.Command = []string{"true"}
	}
	return l, nil
}

// submit submits one task and counts the outcome.
func (l *loadRun) submit(ctx context.Context) (id uint64, ok bool) {
	l.mu.Lock()
	spec := l.specs[l.rng.IntN(len(l.specs))]
	l.mu.Unlock()
	t, err := l.api.Submit(ctx, spec, "") // no idempotency key
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.totals.Acked++
		return t.ID, true
	}
	if apiErr, isAPIErr := errors.AsType[*client.Error](err); isAPIErr && apiErr.Status != 0 {
		l.totals.Refused++
	} else {
		l.totals.Failed++
	}
	l.totals.FirstError = cmp.Or(l.totals.FirstError, err.Error())
	return 0, false
}

// cancel removes an acknowledged task from the queue, unless the options keep it.
func (l *loadRun) cancel(ctx context.Context, id uint64) {
	if l.opts.KeepTasks || l.opts.RunTasks || id == 0 {
		return
	}
	if _, err := l.api.Cancel(ctx, id); err != nil && ctx.Err() == nil {
		l.mu.Lock()
		l.totals.Failed++
		l.totals.FirstError = cmp.Or(l.totals.FirstError, err.Error())
		l.mu.Unlock()
	}
}

// stream sends queries sequentially, each with the given number of submissions. It returns the time from the start of
// the run to the start of the last query.
func (l *loadRun) stream(ctx context.Context, samples int) (issued time.Duration, err error) {
	for n := 0; l.opts.needsMore(n, issued); n++ {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		start := time.Now()
		issued = start.Sub(l.began)
		l.query(ctx, start, samples)
	}
	return issued, nil
}

// query submits one task for each sample, concurrently, and cancels them outside the measured time. Its latency runs
// from due, its scheduled start, and is recorded only if all submissions were acknowledged.
func (l *loadRun) query(ctx context.Context, due time.Time, samples int) {
	ids, acked := make([]uint64, samples), make([]bool, samples)
	var others sync.WaitGroup
	for i := 1; i < samples; i++ {
		others.Go(func() { ids[i], acked[i] = l.submit(ctx) })
	}
	ids[0], acked[0] = l.submit(ctx)
	others.Wait()
	took := time.Since(due)
	l.mu.Lock()
	l.totals.Queries++
	if !slices.Contains(acked, false) {
		l.latencies = append(l.latencies, took)
	}
	l.mu.Unlock()
	for _, id := range ids {
		l.cancel(ctx, id)
	}
}

func (l *loadRun) result(elapsed time.Duration) (*Result, error) {
	if l.totals.Acked == 0 {
		return nil, fmt.Errorf("nothing was acknowledged: %s", cmp.Or(l.totals.FirstError, "nothing was sent"))
	}
	r := &l.totals
	r.DurationS = time.Since(l.began).Seconds()
	r.AckedPerS = float64(r.Acked) / r.DurationS
	r.Latency = latencyOf(l.latencies)
	r.setVerdict(l.opts, l.latencies, elapsed)
	return r, nil
}
