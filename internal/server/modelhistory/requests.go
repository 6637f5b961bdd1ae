// Package modelhistory records what the model endpoint did: its requests, the states of its engines, and the GPU
// hours of each day. A request costs one small write and a scan of its model's spans. All memory is bounded.
package modelhistory

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/audit"
)

const (
	maxRecent      = 10_000 // requests in memory
	recentPerModel = 50     // in an Activity
)

// OpenLog opens the request log of a data directory. It takes at most 256 MiB, and then drops its oldest file.
func OpenLog(data string, log *slog.Logger) (*audit.Log, error) {
	return audit.Open(filepath.Join(data, "requests"), audit.Options{Name: "requests", MaxMiB: 16, Files: 15, Log: log})
}

// History is safe for concurrent use.
type History struct {
	requests *audit.Log // may be nil
	sample   Sampler

	mu      sync.Mutex
	recent  []apitype.ModelRequest
	spans   map[string][]*span // by model, oldest first
	open    map[engineID]*span
	books   books
	file    string // of the books
	sampled time.Time
}

// New returns an empty history. The request log may be nil.
func New(requests *audit.Log, sample Sampler) *History {
	return &History{requests: requests, sample: sample, spans: map[string][]*span{}, open: map[engineID]*span{}, books: books{LastUsed: map[string]time.Time{}}}
}

// Add records a request that has just ended. base is the model whose engines serve it.
func (h *History) Add(c openai.Caller, u openai.Usage, base string) {
	now := time.Now()
	r := apitype.ModelRequest{At: u.Began.UTC().Truncate(time.Millisecond), Model: u.Model, Tenant: u.Tenant, Key: c.Key, KeyName: c.KeyName,
		Status: cmp.Or(u.Error, "ok"), Prompt: u.Prompt, Answer: u.Tokens, TTFTS: seconds(u.First), TotalS: seconds(now.Sub(u.Began))}
	if u.Left {
		r.Status = "left"
	}
	h.mu.Lock()
	day := h.books.day(now)
	if u.Judged() {
		r.Verdict = "bad"
		day.Judged++
	}
	if u.Good() {
		r.Verdict = "good"
		day.Good++
	}
	if u.Error == "" {
		h.books.LastUsed[base] = now
	}
	explain(&r, u, h.spans[base], now)
	h.recent = appendBounded(h.recent, r, maxRecent)
	h.mu.Unlock()
	if h.requests != nil {
		h.requests.Add(r)
	}
}

// seconds rounds to tenths of a millisecond, which keeps the log's lines short.
func seconds(d time.Duration) float64 { return float64(d.Microseconds()/100) / 1e4 }

// appendBounded drops the oldest element of a full list.
func appendBounded[T any](list []T, x T, most int) []T {
	return append(list[max(len(list)+1-most, 0):], x)
}

// Activity returns the spans of a period up to now, and a tenant's latest requests. The tenant "" sees everything,
// and any other sees the names of the visible models only.
func (h *History) Activity(period time.Duration, tenant string, visible map[string]bool) apitype.ModelActivity {
	h.mu.Lock()
	defer h.mu.Unlock()
	a, counts := apitype.ModelActivity{Now: time.Now()}, map[string]int{}
	for _, spans := range h.spans { // order: clients sort them
		for _, s := range spans {
			x := s.ModelSpan
			if tenant != "" && !visible[x.Model] {
				x.Model = ""
			}
			if s.within(period) {
				a.Spans = append(a.Spans, x)
			}
		}
	}
	for _, r := range slices.Backward(h.recent) {
		if (tenant == "" || tenant == r.Tenant) && counts[r.Model] < recentPerModel {
			counts[r.Model]++
			a.Requests = append(a.Requests, r)
		}
	}
	return a
}
