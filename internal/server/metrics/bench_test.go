package metrics

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// largeWorld has 10,000 half-allocated GPUs in 40 pools, 100 tenants, 100,000 ended tasks and 2,000 queued ones.
func largeWorld(b testing.TB) *world {
	w := newWorld(b, 10_000, 250, 100)
	mix := []string{"1g.10gb", "3g.40gb", "1", "2g.20gb", "1/7", "1"}
	submit := func(i int) work.TaskID {
		s := spec(i%100, mix[i%len(mix)])
		s.Pool = fmt.Sprintf("p%d", i%40)
		s.Priority = work.Priority(i % 3)
		s.Class = []work.Class{work.Training, work.Inference, work.Interactive}[i/3%3]
		id, err := w.do(engine.Submit{Spec: s})
		if err != nil {
			b.Fatal(err)
		}
		return id
	}
	for i := range 100_000 {
		id := submit(i)
		w.now += second / 100
		w.answer(all)
		w.now += second / 100
		for l := w.e.Task(id).Lease(); l != nil; l = nil {
			w.tell(engine.ProcessExited{Owner: work.Owner{Task: id, Epoch: l.Epoch}, Exit: work.Exit{Code: i % 2}})
		}
		w.answer(all)
		if i%1000 == 0 {
			w.f.Drain()
		}
	}
	for i := range 9_000 {
		submit(i)
		w.answer(all)
	}
	for i := range 2_000 { // These fit in no pool.
		s := spec(i%100, "8")
		s.Pool, s.Request.Members = fmt.Sprintf("p%d", i%40), 31
		if _, err := w.do(engine.Submit{Spec: s}); err != nil {
			b.Fatal(err)
		}
	}
	w.show(0.5)
	w.f.Drain()
	return w
}

// BenchmarkScrape measures a scrape of a large cluster, with a new view each time.
func BenchmarkScrape(b *testing.B) {
	w := largeWorld(b)
	text := w.read().scrape(b, "")
	series := 0
	for l := range strings.Lines(text) {
		if !strings.HasPrefix(l, "#") {
			series++
		}
	}
	for _, x := range []struct{ name, accept string }{
		{"text", ""},
		{"openmetrics", "application/openmetrics-text; version=1.0.0"},
		{"protobuf", "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"},
	} {
		b.Run(x.name, func(b *testing.B) {
			srv := httptest.NewServer(w.m.Handler())
			defer srv.Close()
			size := 0
			for b.Loop() {
				w.show(0.5)
				size = fetch(b, srv.URL, x.accept)
			}
			b.ReportMetric(float64(series), "series")
			b.ReportMetric(float64(size), "bytes")
		})
	}
}

func fetch(b *testing.B, url, accept string) int {
	r, err := http.NewRequestWithContext(context.Background(), http.MethodGet, url, http.NoBody)
	if err != nil {
		b.Fatal(err)
	}
	r.Header.Set("Accept", accept)
	r.Header.Set("Accept-Encoding", "identity")
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		b.Fatal(err)
	}
	defer res.Body.Close()
	n, err := io.Copy(io.Discard, res.Body)
	if err != nil {
		b.Fatal(err)
	}
	return int(n)
}

// heard records commits.
type heard struct{ commits []loop.Commit }

func (h *heard) Commit(c loop.Commit)   { h.commits = append(h.commits, c) }
func (h *heard) Published(v *loop.View) {}

// BenchmarkFacts measures what it costs to count the facts of one task's life.
func BenchmarkFacts(b *testing.B) {
	w, h := newWorld(b, 64, 64, 4), &heard{}
	life := func() {
		id, _ := w.do(engine.Submit{Spec: spec(0, "1")})
		w.answer(all)
		w.tell(engine.ProcessExited{Owner: work.Owner{Task: id, Epoch: 1}})
		w.answer(all)
	}
	life()
	w.f.Drain()
	w.f.Watchers = append(w.f.Watchers, h)
	life()
	w.f.Drain()
	facts := 0
	for _, c := range h.commits {
		facts += len(c.Events)
	}
	for b.Loop() {
		for _, c := range h.commits {
			w.m.Commit(c)
			w.m.tasks.Commit(c)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(facts), "ns/fact")
}
