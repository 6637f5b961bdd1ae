// Package metrics shows what the pool does to Prometheus: an observer of the host's facts
// (counters, histograms and who waits) and of the view that it publishes (what there is).
//
// Facts cost the writer nothing: they are counted beside it. A scrape asks neither engine nor journal: it walks the newest view, the tasks that
// wait and the parts that stand, so it grows with the GPUs and with those. How many
// series there are never grows with tasks. docs/metrics.md lists what there is.
package metrics

import (
	"cmp"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Options are what a Metrics needs to know. Zero values mean the defaults.
type Options struct {
	Version string
	Tenants int                // names of tenants that are shown; the rest is counted as other. Default 500
	GPUs    int                // GPUs with series of their own; the rest is one of each pool and model. Default 20,000
	Bounds  map[string]float64 // what alerts compare with, by name
}

// Bounds of what is shown by name, unless set otherwise.
const (
	DefaultTenants = 500
	DefaultGPUs    = 20_000
)

// other stands for all tenants or GPUs beyond the bound.
const other = "other"

// Metrics is a loop.Watcher and an HTTP handler. It has a registry of its own.
type Metrics struct {
	opts     Options
	registry *prometheus.Registry
	own      *prometheus.Registry // of them, what is this server's alone
	follows  atomic.Bool
	defs     []Def
	vecs     vecs
	state    stateDescs
	role     role
	models   *models

	dropped atomic.Pointer[func() uint64] // spans; nil: there are no traces

	tasks *lifecycle.Tracker // its lock comes before mu

	mu      sync.Mutex // of what follows
	tenants bounded
	view    *loop.View
	gone    integrals
	gpus    gpuCache

	committed    work.Time // the engine's clock at the newest commit
	pools        map[string]*staticUse
	gpuModels    []string          // by GPU
	suspectUntil map[int]work.Time // by GPU, after its last failed carve
}

// New makes a Metrics that observes a tracker. Let a loop.Follower tell both, the Metrics first, and
// Seed both with each host before that runs.
func New(o Options, tasks *lifecycle.Tracker) *Metrics {
	o.Tenants, o.GPUs = cmp.Or(o.Tenants, DefaultTenants), cmp.Or(o.GPUs, DefaultGPUs)
	m := &Metrics{
		opts: o, registry: prometheus.NewRegistry(), own: prometheus.NewRegistry(), tasks: tasks,
		tenants: bounded{most: o.Tenants}, view: &loop.View{}, pools: map[string]*staticUse{}, suspectUntil: map[int]work.Time{},
	}
	tasks.Observe(m.countFact)
	m.vecs = m.newVecs()
	m.state = m.newState()
	m.role = m.newRole()
	m.models = m.newModels()
	build := m.gauge("gpupool_build_info", "Always 1; the labels give the gpupool and Go versions.", "version", "goversion")
	build.WithLabelValues(o.Version, runtime.Version()).Set(1)
	bound := m.gauge("gpupool_alert_bound", "Alert thresholds, from the alerts and agent sections of the configuration.", "bound")
	for name, x := range o.Bounds { // order: each is set alone
		bound.WithLabelValues(name).Set(x)
	}
	m.counterFunc("gpupool_trace_spans_dropped_total", "Spans dropped because the collector did not accept them in time; 0 without a collector.", func() float64 {
		if dropped := m.dropped.Load(); dropped != nil {
			return float64((*dropped)())
		}
		return 0
	})
	own := []prometheus.Collector{collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})}
	m.registry.MustRegister(append(own, m)...)
	m.own.MustRegister(append(own, build, bound, m.role.leader, m.role.records, m.role.seconds)...)
	return m
}

// Traces says whom to ask how many spans were lost.
func (m *Metrics) Traces(dropped func() uint64) { m.dropped.Store(&dropped) }

// Seed starts from the state of a host that does not run yet. The tracker must have been seeded.
func (m *Metrics) Seed(v *loop.View) {
	m.tasks.Read(func(tasks map[work.TaskID]*lifecycle.Task) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.view, m.committed, m.gpuModels = v, v.At, make([]string, len(v.GPUs))
		clear(m.pools)
		clear(m.suspectUntil)
		for _, t := range v.Tenants {
			m.tenants.name(t.Name)
		}
		for _, p := range v.Pools {
			m.initPool(p.Name)
		}
		for n, g := range v.GPUs {
			if g.ID != "" {
				m.initGPU(n, v.Hosts[g.Host].Pool, g.Model)
			}
		}
		for _, t := range tasks { // order: sums
			m.addStatic(t, 1, v.At)
		}
	})
}

// Published implements loop.Watcher.
func (m *Metrics) Published(v *loop.View) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.gone.upTo(m.view, v.At, &m.tenants)
	m.view = v
}

// Handler answers scrapes, in the text format, in OpenMetrics with exemplars, and in
// protobuf with native histograms, as the scraper asks. The API compresses it: promhttp's own
// way takes half as long again as all the rest.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m, promhttp.HandlerOpts{EnableOpenMetrics: true, ErrorHandling: promhttp.HTTPErrorOnError, DisableCompression: true})
}
