package loop

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/site/local"
)

// recordingWatcher is a Watcher that records its calls.
type recordingWatcher struct {
	mu      sync.Mutex
	kinds   []string
	last    uint64
	gap     bool
	refused int
	unsaved int
	views   int
}

func (l *recordingWatcher) Commit(c Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range c.Events {
		l.kinds = append(l.kinds, e.Fact.Kind())
		l.gap = l.gap || l.last != 0 && e.Seq != l.last+1
		l.last = e.Seq
	}
	if c.SnapshotErr != nil {
		l.unsaved++
	}
	for _, r := range c.Refused {
		if _, is := r.Event.(engine.Submit); is { // The first inventory may be rejected too, if there is no pool yet.
			l.refused++
		}
	}
}

func (l *recordingWatcher) Published(*View) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.views++
}

func (l *recordingWatcher) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.views
}

// A watcher gets every fact and rejection in order. A view is published within about a second of a change, and not
// otherwise.
func TestWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, heard := newWorld(t, "2xH100-80GB"), &recordingWatcher{}
		w.cfg.Watcher, w.cfg.Sites["fake"] = heard, local.New(w.driver, w.runner, local.Options{PollInterval: time.Hour})
		l := w.start()
		for _, ev := range []engine.Event{engine.SetPools{Pools: []work.Pool{{Name: "p", Mode: work.Dynamic}}}, engine.SetTenant{Tenant: work.Tenant{Name: "a", LimitGPUs: 3}}} {
			if _, err := l.Apply(t.Context(), ev); err != nil {
				t.Fatal(err)
			}
		}
		l.post(t.Context(), Inventory("fake", must(w.driver.Observe(t.Context()))))
		id := l.submit(spec("1g.10gb", "1h"))
		if _, err := l.Apply(t.Context(), engine.Submit{Spec: spec("9", "1h")}); err == nil {
			t.Error("a request for nine GPUs was accepted by a pool of two")
		}
		after(20 * time.Second) // Enabling MIG takes a while.
		v := l.View()
		if len(v.GPUs) != 2 || len(v.Slices) != 1 || v.Slices[0].Owner.Task != id || v.GPUs[0].SliceCount+v.GPUs[1].SliceCount != 1 ||
			len(v.Tenants) != 1 || v.Tenants[0].AllocatedMilliGPU == 0 || v.Tenants[0].LimitGPUs != 3 || len(v.Pools) != 1 || v.Models["H100-80GB"] == nil {
			t.Errorf("the view is %+v", v)
		}
		views := heard.count()
		after(time.Minute)
		if n := heard.count() - views; n != 0 {
			t.Errorf("%d views were made while nothing changed", n)
		}
		if l.View() != v {
			t.Error("the view was rebuilt although nothing changed")
		}
		if err := l.end(); err != nil {
			t.Fatal(err)
		}
		if heard.gap || heard.last != l.LastEvent() || heard.refused != 1 || !slices.Contains(heard.kinds, "part.carved") || !slices.Contains(heard.kinds, "member.started") {
			t.Errorf("the watcher got %v up to event %d of %d; gap: %v; %d rejections", heard.kinds, heard.last, l.LastEvent(), heard.gap, heard.refused)
		}
	})
}

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

// BenchmarkView measures how long a view of 10,000 half-allocated GPUs blocks the writer.
func BenchmarkView(b *testing.B) {
	h, err := Open(context.Background(), Config{Engine: engine.Config{Models: []*gpu.Geometry{h100()}}, Journal: memory.New()})
	if err != nil {
		b.Fatal(err)
	}
	inv := engine.Inventory{Site: "fake"}
	for i := range 1250 {
		info := gpu.HostInfo{Name: fmt.Sprint("h", i), Driver: "fake", CPUMilli: 128_000, MemMiB: 1 << 20}
		for g := range 8 {
			info.GPUs = append(info.GPUs, gpu.GPUInfo{ID: fmt.Sprint(i, ".", g), Model: "H100-80GB"})
		}
		inv.Hosts = append(inv.Hosts, info)
	}
	evs := []engine.Event{engine.SetPools{Pools: []work.Pool{{Name: "p", Mode: work.Dynamic}}}, engine.SetTenant{Tenant: work.Tenant{Name: "a"}}, inv}
	for i := range 12_000 {
		evs = append(evs, engine.Submit{Spec: spec([]string{"1g.10gb", "2g.20gb", "1"}[i%3], "1h")})
	}
	if _, err := h.writer.Apply(context.Background(), 1, evs...); err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		h.publishView()
	}
	b.ReportMetric(float64(len(h.View().Slices)), "slices")
}

func h100() *gpu.Geometry {
	for _, m := range gpu.Builtin() {
		if m.Key == "H100-80GB" {
			return gpu.NewGeometry(m)
		}
	}
	return nil
}
