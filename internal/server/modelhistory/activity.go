package modelhistory

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/audit"
)

// Query selects the activity that a caller may see.
type Query struct {
	Period  time.Duration
	Tenant  string          // "" for all
	Visible map[string]bool // has every present model, and says whether Tenant may use it
	Tenancy audit.Tenancy   // of Tenant

	Aliases map[string][]string // of the models that Tenant may use

	// These select the requests to list. The summaries of the period still count all.
	OnlyBad bool   // slow, failed or refused
	Model   string // a model or a selector
	Search  string // words that must all be in the names of the request's model and selector, in any case
	ID      string
}

func (q *Query) maySee(r *apitype.ModelRequest) bool {
	return (q.Tenant == "" || q.Tenant == r.Tenant) && q.Tenancy.Owns(r.At, r.TenantCreated)
}

// Activity returns the spans of the last period, the summaries of its requests, and the latest requests of any time.
func (h *History) Activity(q Query) apitype.ModelActivity {
	h.mu.Lock()
	a := apitype.ModelActivity{Now: time.Now(), GPUs: slices.Clone(h.gpuCounts), Spans: h.visibleSpans(q)}
	// A request is never overwritten, so these are read without the lock.
	recent, refused, removals := h.recent, h.refused, maps.Clone(h.removals)
	h.mu.Unlock()

	from := a.Now.Add(-q.Period)
	var total tally
	list, byModel := newListing(q, removals), tallies{}
	for i := range slices.Backward(recent) {
		r := &recent[i]
		if !q.maySee(r) {
			continue
		}
		list.add(r)
		if !endOf(*r).Before(from) {
			total.add(*r)
			byModel.add(*r, removals)
		}
	}
	list.addRefusals(refused)
	a.Requests, a.Matching, a.Unsearched = list.requests, list.matching, h.unsearched(recent, refused, list.nameless)
	a.Total, a.ByModel, a.Latest = total.summary(), byModel.summaries(), list.latest.summaries()
	if len(recent) == maxRecent && endOf(recent[0]).After(from) {
		a.Incomplete = fmt.Sprintf("only the last %s are covered, because the server keeps %d requests in memory", since(endOf(recent[0])), maxRecent)
	} else if h.began.After(from) {
		a.Incomplete = fmt.Sprintf("only the last %s are covered, because the server started then", since(h.began))
	}
	return a
}

func since(t time.Time) time.Duration { return time.Since(t).Round(time.Second) }

// visibleSpans blanks what a tenant may not see. The caller holds h.mu.
func (h *History) visibleSpans(q Query) (all []apitype.ModelSpan) {
	for name, spans := range h.spans { // map order is irrelevant: clients sort them
		mayUse, exists := q.Visible[name]
		gone, wasRemoved := h.removals[name]
		for _, s := range spans {
			x := s.ModelSpan
			x.Removed = gone.covers(x.From) || wasRemoved && !exists
			if q.Tenant != "" {
				x.Why, x.WhyEnded = "", ""
			}
			if isVisible := x.Removed && gone.allowed(q.Tenant) || !x.Removed && mayUse; q.Tenant != "" && !isVisible {
				x.Model = ""
			}
			if s.within(q.Period) {
				all = append(all, x)
			}
		}
	}
	return all
}

func endOf(r apitype.ModelRequest) time.Time {
	return r.At.Add(time.Duration(r.TotalS * float64(time.Second)))
}

func hasError(r apitype.ModelRequest) bool { return r.Status != "ok" && r.Status != "left" }

func isBad(r apitype.ModelRequest) bool { return r.Verdict == "bad" || hasError(r) }

// tallies has a tally for each model and selector.
type tallies map[string]*tally

func (all tallies) add(r apitype.ModelRequest, removals map[string]removal) {
	for _, name := range []string{r.Model, r.Selector} {
		if name != "" && !removals[name].covers(r.At) {
			all[name] = all[name].add(r)
		}
	}
}

func (all tallies) summaries() map[string]apitype.RequestSummary {
	out := map[string]apitype.RequestSummary{}
	for name, t := range all { // map order is irrelevant: the iterations are independent
		out[name] = t.summary()
	}
	return out
}

// tally is a summary in the making.
type tally struct {
	counts apitype.RequestSummary
	ttfts  []float64
}

// add returns t, or a new tally if that is nil.
func (t *tally) add(r apitype.ModelRequest) *tally {
	if t == nil {
		t = &tally{}
	}
	t.counts.Requests++
	if hasError(r) && !r.Mistake {
		t.counts.Failed++
	}
	if r.Verdict != "" {
		t.counts.Judged++
	}
	if r.Verdict == "good" {
		t.counts.Good++
	}
	if r.TTFTS > 0 {
		t.ttfts = append(t.ttfts, r.TTFTS)
	}
	return t
}

func (t *tally) summary() apitype.RequestSummary {
	if n := float64(len(t.ttfts)); n > 0 {
		slices.Sort(t.ttfts)
		t.counts.TTFTP50S, t.counts.TTFTP95S = t.ttfts[int(math.Ceil(0.5*n))-1], t.ttfts[int(math.Ceil(0.95*n))-1]
	}
	return t.counts
}
