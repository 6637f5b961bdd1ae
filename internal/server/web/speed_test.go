package web_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// openTenThousand opens the page over 10,000 fake GPUs, of which a third are held, while leases come and go.
func openTenThousand(t testing.TB) *tab {
	chromium(t)
	p := serve(t, "1250x8xH100-80GB", "queue:\n  capacity: 0\n  ask_for_more_at: 0\nelastic:\n  scan_every: 5s\n")
	for i := range 6 {
		p.tenant(fmt.Sprintf("tenant-%d", i), apitype.TenantSpec{})
	}
	p.load("* 0.7 0.4\n")
	// Leases of many members are quick to make.
	for i := range 24 {
		_, err := p.admin.CreateLease(t.Context(), apitype.LeaseSpec{Tenant: fmt.Sprintf("tenant-%d", i%6), GPUs: []string{"1", "1g.10gb", "2g.20gb", "3g.40gb"}[i%4], Members: 400, LeaseTTL: "1h"}, "")
		ok(t, err)
	}
	poll(t, "the GPUs are allocated", func() bool {
		pools, err := p.admin.Pools(t.Context())
		ok(t, err)
		return pools[0].Waiting == 0 && pools[0].HeldGPUs > 3000
	})
	b := open(t, p, desktop, p.token, "/")
	b.until("performance.getEntriesByName('gpupool:ready').length > 0")
	t.Cleanup(p.churn(25))
	b.until("gpupool.store.told > 50")
	return b
}

// TestTenThousand: the page knows every GPU and follows the events, but draws only the GPUs in sight.
func TestTenThousand(t *testing.T) {
	hosttest.Long(t)
	b := openTenThousand(t)
	if n := js[int](b, "gpupool.store.fleet.gpus.length"); n != 10_000 {
		t.Errorf("the web UI has %d GPUs, want 10000", n)
	}
	if n := js[int](b, "gpupool.store.map.drawn"); n == 0 || n > 5000 {
		t.Errorf("%d GPUs are rendered, want only the visible ones", n)
	}
	b.screenshot("ten-thousand-1280-light")
	b.visit("/events")
	b.until("document.querySelectorAll('ol.told li').length > 0")
	b.checkConsole()
}

// BenchmarkTenThousand measures how soon that page is interactive, and its frame rates. Run it with -benchtime 1x.
func BenchmarkTenThousand(t *testing.B) {
	b := openTenThousand(t)
	t.ReportMetric(js[float64](b, "performance.getEntriesByName('gpupool:ready')[0].startTime"), "ms-to-interactive")
	frames := func(what string, while string) {
		got := js[[]float64](b, `(async () => {
			const view = gpupool.store.map || {}, paint = view.paint;
			let painted = 0, paints = 0;
			if (paint) view.paint = function () { const t = performance.now(); paint.call(this); painted += performance.now() - t; paints++; };
			const told = gpupool.store.told, began = performance.now(), gaps = [];
			let last = began;
			while (performance.now() - began < 6000) {
				await new Promise(requestAnimationFrame);
				const now = performance.now();
				gaps.push(now - last);
				last = now;
				`+while+`
			}
			const s = (last - began) / 1000;
			gaps.sort((a, b) => a - b);
			return [gaps.length / s, gaps[Math.floor(gaps.length * 0.95)], gaps.at(-1), (gpupool.store.told - told) / s, view.drawn || 0, painted / Math.max(1, paints)];
		})()`)
		t.Logf("%s: %.0f frames/s, p95 %.0f ms, max %.0f ms, at %.0f events/s, %.0f GPUs visible, rendered in %.1f ms of script time", what, got[0], got[1], got[2], got[3], got[4], got[5])
		t.ReportMetric(got[0], what+"-frames/s")
	}
	frames("still", "")
	frames("scrolling", "scrollBy(0, 40);")
	b.exec("scrollTo(0, 0); history.replaceState(null, '', '/?tenant=tenant-1'); dispatchEvent(new CustomEvent('gpupool:filtered'))")
	frames("filtered", "")
	b.visit("/events")
	frames("events", "")
}

// BenchmarkSweep measures how soon each page is drawn with an empty cache, with 1,000 busy GPUs and a queued sweep
// of 10,000 tasks. Leases hold the GPUs, so that no processes compete with the browser. Run it with -benchtime 5x.
func BenchmarkSweep(t *testing.B) {
	chromium(t)
	p := serve(t, "125x8xH100-80GB", "queue:\n  capacity: 0\n  ask_for_more_at: 0\n")
	p.load("* 0.7 0.4\n")
	for range 1000 {
		_, err := p.admin.CreateLease(t.Context(), apitype.LeaseSpec{GPUs: "1", LeaseTTL: "1h"}, "")
		ok(t, err)
	}
	p.reach(1000, "running")
	sweep := p.submit(apitype.TaskSpec{Name: "sweep", Array: "1-10000", MaxRuntime: "1h"}).ID
	t.Cleanup(func() { p.admin = nil }) // No process runs, and cancelling the leases would start a thousand.
	b := open(t, p, desktop, p.token, "/healthz")
	for _, view := range []struct{ name, path, drawn string }{
		{"gpus", "/", ".gpupage:has(.sheet) .queuehead li"},
		{"tasks", "/tasks", ".position"},
		{"sweep", fmt.Sprint("/tasks?array=", sweep), ".position"},
		{"task", taskPath(sweep + 9999), ".reason"},
		{"usage", "/usage", ".tenant"},
	} {
		t.Run(view.name, func(t *testing.B) {
			b.t = t
			var times []float64
			for t.Loop() {
				send(b, network.ClearBrowserCache, cdp.Empty{})
				b.do(chromedp.Navigate(p.url + view.path))
				times = append(times, js[float64](b, fmt.Sprintf(`(async () => {
					while (!document.querySelector(%q)) await new Promise(requestAnimationFrame);
					await new Promise(requestAnimationFrame);
					return performance.now();
				})()`, view.drawn)))
				b.screenshot("thousand-" + view.name)
			}
			slices.Sort(times)
			t.ReportMetric(0, "ns/op")
			t.ReportMetric(times[len(times)/2], "median-ms")
			t.ReportMetric(slices.Max(times), "max-ms")
		})
	}
}

// BenchmarkTaskList measures the list of tasks that are in no array: how soon it is drawn after a click on its tab, and how long
// a tick takes to show once it has grown to its most rows. It also reports the bytes of the first page. Run it with -benchtime 5x.
func BenchmarkTaskList(t *testing.B) {
	chromium(t)
	for _, tasks := range []int{500, 5000} {
		t.Run(fmt.Sprint(tasks), func(t *testing.B) {
			p := serve(t, "1x8xH100-80GB", "queue:\n  capacity: 0\n  ask_for_more_at: 0\n")
			for i := range tasks {
				p.submit(apitype.TaskSpec{Name: fmt.Sprint("job-", i), Tenant: "default", Hold: true})
			}
			t.Cleanup(func() { p.admin = nil }) // No process runs.
			b := open(t, p, desktop, p.token, "/")
			b.sees("GPU 7")
			const files = `performance.getEntries().filter(e => e.entryType === 'navigation' || e.name.includes('/page/'))`
			size, requests := js[float64](b, files+".reduce((n, e) => n + e.encodedBodySize, 0)"), js[float64](b, files+".length")
			timed := func(click, done string) float64 {
				return js[float64](b, fmt.Sprintf(`(async () => {
					const frame = () => new Promise(done => requestAnimationFrame(() => setTimeout(done))), began = performance.now()
					document.querySelector(%q).click()
					do await frame(); while (!(%s))
					return performance.now() - began
				})()`, click, done))
			}
			const rows = "document.querySelectorAll('.tasklists tbody tr').length"
			var first, most, tick []float64
			for t.Loop() {
				b.visit("/pools")
				first = append(first, timed("nav a[href='/tasks']", rows+" === 20"))
				var took float64
				for shown := 20; shown < min(tasks, 1000); shown *= 4 {
					took = timed("[data-key=moreQueued]", fmt.Sprint(rows, " > ", shown))
				}
				most = append(most, took)
				tick = append(tick, timed("[data-key^=select-]", "document.querySelector('.selected')"))
			}
			t.ReportMetric(0, "ns/op")
			t.ReportMetric(size, "gzipped-bytes")
			t.ReportMetric(requests, "files")
			for unit, times := range map[string][]float64{"first-rows-ms": first, "most-rows-ms": most, "tick-ms": tick} { // map order is irrelevant
				t.ReportMetric(slices.Sorted(slices.Values(times))[len(times)/2], unit)
			}
		})
	}
}

// churn creates and releases perSecond leases each second. Each causes about seven events.
func (p *pool) churn(perSecond int) (stop func()) {
	const workers = 5 // One slow request must not stall the rest.
	ctx, cancel := context.WithCancel(context.Background())
	var n atomic.Int64
	var all sync.WaitGroup
	for range workers {
		all.Go(func() {
			tick := time.NewTicker(workers * time.Second / time.Duration(perSecond))
			defer tick.Stop()
			var old []uint64
			for {
				select {
				case <-ctx.Done():
					return
				case <-tick.C:
				}
				i := n.Add(1)
				l, err := p.admin.CreateLease(ctx, apitype.LeaseSpec{Tenant: fmt.Sprintf("tenant-%d", i%6), GPUs: []string{"1/7", "2g.20gb", "1"}[i%3], LeaseTTL: "5m"}, "")
				if err != nil {
					continue
				}
				old = append(old, l.ID)
				if len(old) <= 2*perSecond/workers {
					continue
				}
				if l, err := p.admin.Lease(ctx, old[0]); err == nil {
					p.admin.ReleaseLease(ctx, l.ID, l.Epoch) //nolint:errcheck // it may not be held yet
				}
				old = old[1:]
			}
		})
	}
	return func() { cancel(); all.Wait() }
}
