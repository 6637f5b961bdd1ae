package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Def describes a metric for docs/metrics.md.
type Def struct {
	Name, Kind, Help string
	Labels           []string
}

func (m *Metrics) define(kind, name, help string, labels []string) {
	m.defs = append(m.defs, Def{name, kind, help, labels})
}

func (m *Metrics) counter(name, help string, labels ...string) *prometheus.CounterVec {
	m.define("counter", name, help, labels)
	v := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	m.registry.MustRegister(v)
	return v
}

// counterFunc registers an unlabelled counter whose value is read at each scrape.
func (m *Metrics) counterFunc(name, help string, value func() float64) {
	m.define("counter", name, help, nil)
	m.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, value))
}

func (m *Metrics) gauge(name, help string, labels ...string) *prometheus.GaugeVec {
	m.define("gauge", name, help, labels)
	v := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
	m.registry.MustRegister(v)
	return v
}

// histogram registers a native histogram that also has classic buckets, because older versions of Prometheus, such
// as Debian's 2.42, read native ones only behind a flag.
func (m *Metrics) histogram(buckets []float64, name, help string, labels ...string) *prometheus.HistogramVec {
	m.define("histogram", name, help, labels)
	v := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:                            name,
		Help:                            help,
		Buckets:                         buckets,
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  160,
		NativeHistogramMinResetDuration: time.Hour,
	}, labels)
	m.registry.MustRegister(v)
	return v
}

// desc declares a metric that is computed at each scrape, from the event loop's state snapshot (loop.View).
func (m *Metrics) desc(kind, name, help string, labels ...string) *prometheus.Desc {
	m.define(kind, name, help, labels)
	return prometheus.NewDesc(name, help, labels, nil)
}
