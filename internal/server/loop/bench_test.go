package loop

import (
	"context"
	"log/slog"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/bolt"
)

// BenchmarkSubmit measures durable submissions per second from 64 clients. The tasks are held, so nothing is
// placed or started.
func BenchmarkSubmit(b *testing.B) {
	const clients = 64
	j, err := bolt.Open(filepath.Join(b.TempDir(), "journal"), bolt.Options{})
	if err != nil {
		b.Fatal(err)
	}
	h, err := Open(b.Context(), Config{Engine: engine.Config{Models: []*gpu.Geometry{h100()}}, Journal: j, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	ctx, stop := context.WithCancel(b.Context())
	_, ended := h.Start(ctx)
	for _, ev := range []engine.Event{engine.SetPools{Pools: []work.Pool{{Name: "p", Mode: work.Dynamic}}}, engine.SetTenant{Tenant: work.Tenant{Name: "a"}}} {
		if _, err := h.Apply(ctx, ev); err != nil {
			b.Fatal(err)
		}
	}
	held := spec("1", "true")
	held.Hold = true
	b.SetParallelism((clients + runtime.GOMAXPROCS(0) - 1) / runtime.GOMAXPROCS(0))
	b.ResetTimer()
	began := time.Now()
	b.RunParallel(func(p *testing.PB) {
		for p.Next() {
			if _, err := h.Apply(ctx, engine.Submit{Spec: held}); err != nil {
				b.Error(err)
				return
			}
		}
	})
	b.ReportMetric(float64(b.N)/time.Since(began).Seconds(), "submissions/s")
	stop()
	if err := <-ended; err != nil {
		b.Error(err)
	}
	if err := j.Close(); err != nil {
		b.Error(err)
	}
}
