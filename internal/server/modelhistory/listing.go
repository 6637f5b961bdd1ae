package modelhistory

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
)

// listing collects the latest requests that match a query. It filters before it limits, so that a busy model hides no match.
type listing struct {
	Query
	removals map[string]removal
	found    map[[2]string]bool // whether Search matches a model and a selector; a cache

	requests []apitype.ModelRequest
	matching int
	nameless int            // refusals that a filter by model cannot judge
	listed   map[string]int // by model and by selector
	latest   tallies
}

func newListing(q Query, removals map[string]removal) *listing {
	return &listing{Query: q, removals: removals, found: map[[2]string]bool{}, listed: map[string]int{}, latest: tallies{}}
}

func (l *listing) matches(r *apitype.ModelRequest) bool {
	if l.OnlyBad && !isBad(*r) || l.ID != "" && l.ID != r.ID {
		return false
	}
	if l.Model != "" && (r.Model != l.Model && r.Selector != l.Model || l.removals[l.Model].covers(r.At)) {
		return false
	}
	if l.Search == "" {
		return true
	}
	key := [2]string{r.Model, r.Selector}
	found, isKnown := l.found[key]
	if !isKnown {
		names := strings.ToLower(strings.Join(slices.Concat(key[:], l.Aliases[r.Model], l.Aliases[r.Selector]), " "))
		found = !slices.ContainsFunc(strings.Fields(strings.ToLower(l.Search)), func(word string) bool { return !strings.Contains(names, word) })
		l.found[key] = found
	}
	return found
}

// add takes the requests that models have had, newest first.
func (l *listing) add(r *apitype.ModelRequest) {
	if !l.matches(r) {
		return
	}
	l.matching++
	names := []string{r.Model, r.Selector}
	if l.Model != "" {
		names = []string{l.Model}
	}
	hasRoom := false
	for i, name := range names {
		if i > 0 && name == "" || l.listed[name] >= recentPerModel {
			continue
		}
		hasRoom = true
		l.listed[name]++
		if !l.removals[name].covers(r.At) {
			l.latest[name] = l.latest[name].add(*r)
		}
	}
	if hasRoom {
		shown := *r
		shown.Removed, shown.WhyTarget = l.removals[r.Model].covers(r.At), r.ExplainTarget()
		l.requests = append(l.requests, shown)
	}
}

// addRefusals has one limit for all, since their clients can name any number of models.
func (l *listing) addRefusals(refused []apitype.ModelRequest) {
	answered := len(l.requests)
	for i := range slices.Backward(refused) {
		switch r := &refused[i]; {
		case !l.maySee(r):
		case l.matches(r):
			if l.matching++; len(l.requests) < answered+recentPerModel {
				l.requests = append(l.requests, *r)
			}
		case r.Model == "" && l.Model+l.Search != "":
			l.nameless++
		}
	}
	if len(l.requests) > answered {
		slices.SortStableFunc(l.requests, func(a, b apitype.ModelRequest) int { return endOf(b).Compare(endOf(a)) })
	}
}

// unsearched returns apitype.ModelActivity.Unsearched.
func (h *History) unsearched(recent, refused []apitype.ModelRequest, nameless int) string {
	text := fmt.Sprintf("requests from before the server started, %s ago, were not searched", since(h.began))
	if len(recent) == maxRecent {
		text = fmt.Sprintf("requests older than %s were not searched, because the server keeps %d in memory", since(endOf(recent[0])), maxRecent)
	}
	if len(refused) == maxRefused {
		text += fmt.Sprintf(", nor were refusals older than %s", since(refused[0].At))
	}
	if nameless > 0 {
		text += fmt.Sprintf(", nor were %d that were refused before they named a model", nameless)
	}
	return text + "; gpupool models requests searches the whole log"
}
