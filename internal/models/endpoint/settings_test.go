package endpoint

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// A running engine must be driven as one that was started with the new setting.
func TestLiveSettingsReachARunningEngine(t *testing.T) {
	for what, change := range map[string]func(*resolve.Model){
		"ttl":           func(m *resolve.Model) { m.TTL = "1m" },
		"pinned":        func(m *resolve.Model) { m.Pinned = true },
		"min_copies":    func(m *resolve.Model) { m.MinCopies = 2 },
		"start_timeout": func(m *resolve.Model) { m.StartTimeout = "2h" },
		"stall_timeout": func(m *resolve.Model) { m.StallTimeout = "none" },
		"upstream_name": func(m *resolve.Model) { m.UpstreamName = "own" },
		"parallel":      func(m *resolve.Model) { m.Parallel = 1 },
		"wait_timeout":  func(m *resolve.Model) { m.Parallel, m.WaitTimeout = 1, "3s" },
	} {
		plain, changed := testModel("m"), testModel("m")
		change(&changed)
		for _, pair := range [][2]resolve.Model{{plain, changed}, {changed, plain}} {
			unittest.Equal(t, what, observeChange(t, pair[0], pair[1]), observeChange(t, pair[1], pair[1]))
		}
	}
}

// observeChange changes a model that serves, and describes what two further requests and its worker then get.
func observeChange(t *testing.T, before, after resolve.Model) (seen []string) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, before)
		first := f.serveOne()
		f.ReplaceModels(resolvetest.Complete(after))
		first.Finish()
		tickets := []*Ticket{f.request("m"), f.request("m")}
		time.Sleep(5 * time.Second)
		e := f.desired().Engines[0]
		seen = append(seen, fmt.Sprint(e.StartTimeout, e.StallTimeout))
		for _, ticket := range tickets {
			select {
			case r := <-ticket.reply:
				seen = append(seen, fmt.Sprint(r.engine.URL, r.engine.UpstreamName, r.err))
			default:
				seen = append(seen, "waits")
			}
		}
		// The end of the first request lets the second begin, so none ends until both were looked at.
		for _, ticket := range tickets {
			ticket.Finish()
		}
		time.Sleep(2 * time.Minute)
		seen = append(seen, fmt.Sprint(len(f.desired().Engines), " engines"))
	})
	return seen
}
