// Package modelhistory records the model gateway's requests, the states of its engines, and its daily GPU hours. A span
// is a period that one engine spent in one state. A request costs one small write and a scan of its model's spans. All
// memory is bounded.
package modelhistory

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/tokentotals"
)

const (
	maxRecent      = 10_000 // requests in memory
	maxRefused     = 1000   // refusals in memory; they are kept apart, so that they push out no answered request
	recentPerModel = 50     // in an Activity
	maxRefusals    = 60     // that are logged for one key in a minute, so that a runaway script cannot flush the log
)

// OpenLog opens the request log of a data directory. It takes at most 256 MiB, and then drops its oldest file.
func OpenLog(dataDir string, log *slog.Logger) (*audit.Log, error) {
	return audit.Open(filepath.Join(dataDir, datadir.RequestLog), audit.Options{Name: "requests", MaxMiB: 16, Files: 15, Log: log})
}

// History holds recent requests, engine spans and a ledger of daily totals, such as GPU hours. It is safe for
// concurrent use.
type History struct {
	Totals *tokentotals.Totals // also writes the request log

	sample Sampler

	mu          sync.Mutex
	recent      []apitype.ModelRequest
	refused     []apitype.ModelRequest
	spans       map[string][]*span // by model, oldest first
	openSpans   map[engineID]*span
	phases      map[engineID]explainedPhase
	transitions map[string][]transition // by model
	unserved    map[string]bool         // models whose last request went unserved, until an engine of theirs wakes
	removals    map[string]removal      // the latest of each name
	began       time.Time
	gpuCounts   []apitype.ModelGPUCount
	ledger      ledger
	file        string // where the ledger is saved
	sampledAt   time.Time

	refusals      map[string]int // by key
	refusalsSince time.Time
}

// New returns an empty history. The request log may be nil.
func New(requests *audit.Log, sample Sampler) *History {
	return &History{
		Totals:      tokentotals.New(requests),
		sample:      sample,
		spans:       map[string][]*span{},
		phases:      map[engineID]explainedPhase{},
		transitions: map[string][]transition{},
		openSpans:   map[engineID]*span{},
		unserved:    map[string]bool{},
		removals:    map[string]removal{},
		began:       time.Now(),
		ledger:      ledger{LastUsed: map[string]time.Time{}},
	}
}

// Add records a request that has just ended. base is the model whose engines serve it.
func (h *History) Add(c openai.Caller, u openai.Usage, base string) {
	now := time.Now()
	r := entryOf(c, u, now)
	r.Mistake = u.IsMistake()

	h.mu.Lock()
	day := h.ledger.today(now)
	// Judged counts the requests to which the SLOs apply, and Good those that met them.
	if u.CountsTowardSLO() {
		r.Verdict = "bad"
		day.Judged++
		h.unserved[base] = u.Unserved()
	}
	if u.MetSLOs() {
		r.Verdict = "good"
		day.Good++
	}
	if u.WentOut != "" && r.Prompt+r.Answer > 0 {
		out := apitype.RemoteUsage{Requests: 1, Prompt: int64(r.Prompt), Answer: int64(r.Answer)}
		addSavings(day, apitype.ModelSavings{WentOut: map[string]apitype.RemoteUsage{u.WentOut: out}})
	}
	if u.Error == "" {
		h.ledger.LastUsed[base] = now
	}
	h.ledger.addLength(base, u.ContextTokens(), u.Began)
	breakDownLatency(&r, u, h.spans[base], now)
	h.recent = appendBounded(h.recent, r, maxRecent)
	h.mu.Unlock()

	h.Totals.Add(r)
}

// AddRefusal logs a request that was turned away before it was queued.
func (h *History) AddRefusal(c openai.Caller, u openai.Usage) {
	now := time.Now()
	r := entryOf(c, u, now)
	h.mu.Lock()
	if now.Sub(h.refusalsSince) >= time.Minute {
		h.refusals, h.refusalsSince = map[string]int{}, now
	}
	h.refusals[c.Key]++
	isLogged := h.refusals[c.Key] <= maxRefusals
	if isLogged {
		h.refused = appendBounded(h.refused, r, maxRefused)
	}
	h.mu.Unlock()
	if isLogged {
		h.Totals.Add(r)
	}
}

func entryOf(c openai.Caller, u openai.Usage, now time.Time) apitype.ModelRequest {
	r := apitype.ModelRequest{
		ID:      c.RequestID,
		At:      u.Began.UTC().Truncate(time.Millisecond),
		Model:   u.Model,
		Tenant:  u.Tenant,
		Key:     c.Key,
		KeyName: c.KeyName,
		Status:  cmp.Or(u.Error, "ok"),
		Cause:   u.Cause,
		Prompt:  u.PromptTokens,
		Cached:  u.CachedTokens,
		Answer:  u.OutputTokens,
		TTFTS:   seconds(u.TTFT),
		TotalS:  seconds(now.Sub(u.Began)),

		TenantCreated: c.TenantCreated.Std(),

		Selector: u.Selector,
		Skipped:  u.Skipped,
		Split:    u.Split,
		WentOut:  u.WentOut,
	}
	if u.Disconnected {
		r.Status, r.Cause = "left", ""
	}
	return r
}

// seconds truncates to tenths of a millisecond, which keeps the log's lines short.
func seconds(d time.Duration) float64 { return float64(d.Microseconds()/100) / 1e4 }

// appendBounded appends x, and drops the oldest element if the list would exceed limit.
func appendBounded[T any](list []T, x T, limit int) []T {
	return append(list[max(len(list)+1-limit, 0):], x)
}
