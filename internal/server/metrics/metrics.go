// Package metrics exports Prometheus metrics (docs/metrics.md). Counters and histograms come from the event loop's
// facts (journaled state changes), and gauges from its periodic state snapshot (loop.View).
//
// Facts are counted outside the writer's goroutine, and a scrape never takes the engine's lock. A scrape's cost
// grows with the GPUs and the unfinished tasks. The number of series does not depend on tasks.
package metrics

import (
	"cmp"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Options configure Metrics. Zero values select the defaults.
type Options struct {
	Version         string
	MaxTenants      int                // maximum number of tenant label values
	MaxGPUs         int                // maximum number of GPUs with their own series
	AlertThresholds map[string]float64 // alert thresholds by name
}

// Default limits on label cardinality.
const (
	DefaultTenants = 500
	DefaultGPUs    = 20_000
)

// otherLabel is the label value of all tenants or GPUs beyond the limit.
const otherLabel = "other"

// Metrics is a loop.Watcher and an HTTP handler. It has a registry of its own.
type Metrics struct {
	opts             Options
	registry         *prometheus.Registry
	followerRegistry *prometheus.Registry // the subset that a follower exports
	isFollower       atomic.Bool
	defs             []Def
	vecs             vecs
	state            stateDescs
	role             roleMetrics
	config           configMetrics
	models           *modelMetrics

	droppedSpans atomic.Pointer[func() uint64] // counts dropped spans; nil without tracing

	tasks *lifecycle.Tracker // lock order: the tracker's lock, then mu

	mu      sync.Mutex // guards the fields below
	tenants labelLimiter
	view    *loop.View
	gpuTime gpuTimeTotals
	gpus    gpuCache

	began            time.Time
	committed        work.Time             // the engine's clock at the newest commit
	pools            map[string]*staticUse // what each pool would use under static allocation
	gpuModels        []string              // by GPU
	quarantinedUntil map[int]work.Time     // by GPU, after its last failed slice creation
}

// New returns metrics that observe a tracker. Register both with a loop.AsyncWatcher, the Metrics first, and seed
// both before each event loop starts.
func New(o Options, tasks *lifecycle.Tracker) *Metrics {
	o.MaxTenants = cmp.Or(o.MaxTenants, DefaultTenants)
	o.MaxGPUs = cmp.Or(o.MaxGPUs, DefaultGPUs)
	m := &Metrics{
		opts:             o,
		registry:         prometheus.NewRegistry(),
		followerRegistry: prometheus.NewRegistry(),
		tasks:            tasks,
		tenants:          labelLimiter{limit: o.MaxTenants},
		view:             &loop.View{},
		pools:            map[string]*staticUse{},
		began:            time.Now(),
		quarantinedUntil: map[int]work.Time{},
	}
	tasks.Observe(m.countFact)
	m.vecs = m.newVecs()
	m.state = m.newState()
	m.role = m.newRole()
	m.config = m.newConfig()
	m.models = m.newModels()
	build := m.gauge("gpupool_build_info", "Always 1; the labels give the gpupool and Go versions.", "version", "goversion")
	build.WithLabelValues(o.Version, runtime.Version()).Set(1)
	bound := m.gauge("gpupool_alert_bound", "Alert thresholds, from the alerts and agent sections of the configuration.", "bound")
	for name, x := range o.AlertThresholds {
		bound.WithLabelValues(name).Set(x)
	}
	m.counterFunc("gpupool_trace_spans_dropped_total", "Spans dropped because the collector did not accept them in time; 0 without a collector.", func() float64 {
		if dropped := m.droppedSpans.Load(); dropped != nil {
			return float64((*dropped)())
		}
		return 0
	})
	processCollectors := []prometheus.Collector{
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	}
	m.registry.MustRegister(append(processCollectors, m)...)
	m.followerRegistry.MustRegister(append(processCollectors, build, bound, m.role.leader, m.role.lagRecords, m.role.lagSeconds)...)
	return m
}

// SetDroppedSpansFunc registers the counter of dropped spans.
func (m *Metrics) SetDroppedSpansFunc(dropped func() uint64) { m.droppedSpans.Store(&dropped) }

// Seed initializes the metrics from a loop that has not started yet. Seed the tracker first.
func (m *Metrics) Seed(v *loop.View) {
	m.tasks.Read(func(tasks map[work.TaskID]*lifecycle.Task) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.view = v
		m.committed = v.At
		m.gpuModels = make([]string, len(v.GPUs))
		clear(m.pools)
		clear(m.quarantinedUntil)
		for _, t := range v.Tenants {
			m.tenants.value(t.Name) // Reserve label values for the existing tenants.
		}
		for _, p := range v.Pools {
			m.initPool(p.Name)
		}
		for n, g := range v.GPUs {
			if g.ID != "" { // A removed GPU has no ID.
				m.initGPU(n, v.Hosts[g.Host].Pool, g.Model)
			}
		}
		for _, t := range tasks {
			m.addStatic(t, 1 /* sign */, v.At)
		}
	})
}

// Published implements loop.Watcher.
func (m *Metrics) Published(v *loop.View) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.gpuTime.accrue(m.view, m.steady(v.At), &m.tenants)
	m.view = v
}

// Handler serves the text format, OpenMetrics with exemplars, and protobuf with native histograms. Compression is
// left to the API, because promhttp's is much slower.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m, promhttp.HandlerOpts{
		EnableOpenMetrics:  true,
		ErrorHandling:      promhttp.HTTPErrorOnError,
		DisableCompression: true,
	})
}
