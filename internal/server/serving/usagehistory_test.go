package serving

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/server/tokentotals"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// tokenTable holds the prompt, output and cached tokens of each tenant, key and model.
type tokenTable map[[3]string][3]int64

func (table tokenTable) add(row [3]string, n [3]int64) {
	if old := table[row]; n != [3]int64{} {
		table[row] = [3]int64{old[0] + n[0], old[1] + n[1], old[2] + n[2]}
	}
}

func (table tokenTable) remove(column int, name string) {
	for row, n := range maps.Clone(table) {
		if row[column] == name {
			delete(table, row)
			row[column] += " (removed)"
			table.add(row, n)
		}
	}
}

// usageHistory is a data directory with its leader, and the tokens that they must report.
type usageHistory struct {
	t             *testing.T
	rng           *rand.Rand
	options       Options
	dir           string
	leader        *Serving
	allTime, days tokenTable
}

// Each history begins with what a release has stored. 0.14.0 wrote the testdata, and has not folded its last request.
// Earlier releases had only some of those files.
func TestNoTokenIsLostOrDoubled(t *testing.T) {
	for i, lacks := range [][]string{{}, {datadir.DailyUsage}, {datadir.DailyUsage, datadir.RequestLog}} {
		for j, hasKeys := range []bool{true, false} {
			t.Run(fmt.Sprint("without ", lacks, ", keys ", hasKeys), func(t *testing.T) {
				row, stored := [3]string{"ann", "k0", "m0"}, [3]int64{3000, 300, 30}
				h := &usageHistory{t: t, options: host(t), dir: t.TempDir(), allTime: tokenTable{row: stored}, days: tokenTable{}}
				h.options.UsageFile = filepath.Join(h.dir, datadir.ModelUsage)
				must(t, os.CopyFS(h.dir, os.DirFS("testdata/usage-0.14.0")))
				for _, name := range lacks {
					must(t, os.RemoveAll(filepath.Join(h.dir, name)))
				}
				if len(lacks) < 2 {
					h.days[row] = stored
				}
				if !hasKeys {
					must(t, os.WriteFile(h.options.UsageFile, []byte(`{"m0":{"ann":{"requests":2,"prompt_tokens":3000}}}`), 0o600))
					h.allTime = tokenTable{{"ann", "", "m0"}: {3000}}
				}
				h.rng = rand.New(rand.NewPCG(uint64(i), uint64(j)))
				h.start(true)
				for range 30 {
					h.step()
				}
				h.stop(h.leader)
				h.start(true)
				h.stop(h.leader)
			})
		}
	}
}

func (h *usageHistory) start(hasLog bool) {
	o := h.options
	if hasLog {
		var err error
		o.Requests, err = modelhistory.OpenLog(h.dir, o.Log)
		must(h.t, err)
	}
	h.leader = New(o)
	if hasLog {
		h.leader.History.Totals.Begin(0)
	}
	h.check("a start")
}

func (h *usageHistory) stop(s *Serving) {
	s.Close()
	if s.Requests != nil {
		must(h.t, s.Requests.Close())
	}
}

func (h *usageHistory) request(s *Serving) {
	c := openai.Caller{Key: fmt.Sprint("k", h.rng.IntN(2))}
	u := openai.Usage{Model: fmt.Sprint("m", h.rng.IntN(2)), Tenant: []string{"ann", "bob"}[h.rng.IntN(2)], Began: time.Now()}
	u.Error = []string{"", "", "unavailable", "context_length_exceeded"}[h.rng.IntN(4)]
	if u.Error != "" && h.rng.IntN(3) == 0 {
		s.Gateway.Refused(c, u)
		return
	}
	u.PromptTokens, u.OutputTokens, u.CachedTokens, u.Disconnected = h.rng.IntN(99), h.rng.IntN(9), h.rng.IntN(3), h.rng.IntN(5) == 0
	s.recordRequest(c, u)
	row, n := [3]string{u.Tenant, c.Key, u.Model}, [3]int64{int64(u.PromptTokens), int64(u.OutputTokens), int64(u.CachedTokens)}
	h.allTime.add(row, n)
	if s.Requests != nil {
		h.days.add(row, n)
	}
}

func (h *usageHistory) step() {
	former := h.leader
	for range 3 {
		h.request(former)
	}
	steps := []string{"restart", "log off", "rotation", "failover", "new term", "removed model", "removed tenant"}
	step := steps[h.rng.IntN(len(steps))]
	switch step {
	case "restart", "log off":
		h.stop(former)
		h.start(step == "restart")
	case "rotation":
		h.stop(former)
		must(h.t, os.RemoveAll(filepath.Join(h.dir, datadir.RequestLog)))
		h.start(true)
	case "failover": // The former leader ends its last streams while the next serves.
		former.Save()
		h.start(true)
		h.request(h.leader)
		h.request(former)
		h.stop(former)
	case "new term":
		h.leader = New(former.Options)
		h.leader.Succeed(former)
		h.request(former)
	case "removed model": // A period still shows it under its name.
		former.store.onDelete("m0", nil)
		h.allTime.remove(2, "m0")
	case "removed tenant":
		if former.Requests != nil { // A server always has one, and the days need it to take a change.
			former.ForgetTenant("ann")
			time.Sleep(time.Until(former.History.Totals.RemovedAt("ann"))) // The removal is dated to the next millisecond.
			h.allTime.remove(0, "ann")
			h.days.remove(0, "ann")
		}
	}
	h.check(step)
}

func (h *usageHistory) check(after string) {
	compare := func(what string, rows []apitype.KeyUsage, want tokenTable) {
		got := tokenTable{}
		for _, u := range rows {
			got.add([3]string{u.Tenant, u.Key, u.Model}, [3]int64{u.Prompt, u.Answer, u.Cached})
		}
		if !maps.Equal(got, want) {
			h.t.Fatalf("after %s, the tokens of %s are\n%v, want\n%v", after, what, got, want)
		}
	}
	compare("all time", h.leader.Usage().ByKey(), h.allTime)
	if h.leader.Requests != nil {
		rows, _, err := h.leader.History.Totals.Sum(h.t.Context(), tokentotals.Period{})
		must(h.t, err)
		compare("all days", rows, h.days)
	}
}

func TestPeriodCountsRequestsLikeAllTime(t *testing.T) {
	h := &usageHistory{t: t, options: host(t), dir: t.TempDir()}
	h.start(true)
	defer h.stop(h.leader)
	for _, u := range []openai.Usage{
		{}, {Error: "unavailable"}, {Error: "context_length_exceeded"}, {Error: "unavailable", Disconnected: true, OutputTokens: 7},
	} {
		u.Model, u.Began = "m", time.Now()
		h.leader.recordRequest(openai.Caller{}, u)
		h.leader.Gateway.Refused(openai.Caller{}, openai.Usage{Model: "m", Began: u.Began, Error: "rate_limited"})
	}
	days, _, err := h.leader.History.Totals.Sum(t.Context(), tokentotals.Period{})
	must(t, err)
	want := []apitype.KeyUsage{{Model: "m", Requests: 4, Failed: 1, Answer: 7, Judged: 2, Good: 1}}
	unittest.Equal(t, "all days", days, want)
	unittest.Equal(t, "all time", h.leader.Usage().ByKey(), want)
}
