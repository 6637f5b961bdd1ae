package modelhistory

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestBusyModelHidesNoMatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := New(nil, nil)
		skipped := apitype.ModelSkips{{Model: "big", Reason: "slow", State: "asleep"}}
		h.Add(openai.Caller{RequestID: "first"}, openai.Usage{Model: "small", Tenant: "a", Selector: "auto", Skipped: skipped, Began: time.Now()}, "small")
		for range 200 {
			h.Add(openai.Caller{}, openai.Usage{Model: "small", Tenant: "a", Began: time.Now()}, "small")
		}
		for i := range 2 * maxRefused {
			time.Sleep(time.Second)
			h.AddRefusal(openai.Caller{}, openai.Usage{Model: fmt.Sprint("typo-", i), Tenant: "b", Error: "model_not_found", Began: time.Now()})
		}
		aliases := map[string][]string{"auto": {"Assistant"}}
		for what, c := range map[string]struct {
			query            Query
			listed, matching int
		}{
			"all":                {Query{}, 2*recentPerModel + 1, 201 + maxRefused},
			"the selector":       {Query{Model: "auto"}, 1, 1},
			"its target":         {Query{Model: "small"}, recentPerModel, 201},
			"an alias":           {Query{Search: "ASSIST small", Aliases: aliases}, 1, 1},
			"an ID":              {Query{ID: "first"}, 1, 1},
			"refusals":           {Query{OnlyBad: true}, recentPerModel, maxRefused},
			"an old refusal":     {Query{Search: "typo-1234"}, 1, 1},
			"another's refusals": {Query{OnlyBad: true, Tenant: "a"}, 0, 0},
			"another's request":  {Query{ID: "first", Tenant: "b"}, 0, 0},
		} {
			a := h.Activity(c.query)
			unittest.Equal(t, what, []int{len(a.Requests), a.Matching}, []int{c.listed, c.matching})
		}
		a := h.Activity(Query{Model: "auto", Period: time.Hour})
		unittest.Equal(t, "why", a.Requests[0].WhyTarget, "big was asleep and would have taken too long, so small answered")
		unittest.Equal(t, "refusals count against no model", []int{a.Total.Requests, a.Total.Failed, a.Latest["auto"].Requests}, []int{201, 0, 1})
		unittest.Contains(t, "what it lacks", a.Unsearched, "nor were refusals older than 16m39s")
		unittest.Equal(t, "the newest", h.Activity(Query{}).Requests[0].Model, fmt.Sprint("typo-", 2*maxRefused-1))
	})
}
