package recovery

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// agedServer has run for 900 days. It retains its last two tasks, and both its logs begin 120 days ago.
func agedServer(t *testing.T) (s *harness.Server, daysAgo func(int) string) {
	s = &harness.Server{T: t, Data: t.TempDir(), GPUs: "1xH100-80GB", ClientEnv: []string{"TZ=UTC"}}
	today := time.Now().UTC().Truncate(24 * time.Hour)
	noon := func(ago int) time.Time { return today.AddDate(0, 0, -ago).Add(12 * time.Hour) }
	j, err := bolt.Open(filepath.Join(s.Data, "journal.db"), bolt.Options{})
	harness.Must(t, err)
	w, err := loop.Recover(t.Context(), engine.Config{KeepEnded: 2}, j, 1000)
	harness.Must(t, err)
	apply := func(ago int, events ...engine.Event) {
		out, err := w.Apply(t.Context(), work.TimeOf(noon(ago)), events...)
		harness.Must(t, err)
		for _, reply := range out.Replies {
			harness.Must(t, reply.Err)
		}
	}
	apply(900, engine.SetPools{Pools: []work.Pool{{Name: "default", Mode: work.Dynamic}}}, engine.SetTenant{Tenant: work.Tenant{Name: "ann"}},
		engine.Inventory{Site: "gone", Hosts: []gpu.HostInfo{{Name: "old", CPUMilli: 1000, MemMiB: 1024}}})
	for i, ago := range []int{850, 200, 20, 10} {
		apply(ago, engine.Submit{Spec: work.Spec{Tenant: "ann", Pool: "default", Name: "old-job", Command: []string{"true"}, Hold: true}},
			engine.Cancel{Task: work.TaskID(i + 1)})
	}
	harness.Must(t, j.Close())

	var requests, entries strings.Builder
	for ago := 120; ago > 0; ago-- {
		r := apitype.ModelRequest{At: noon(ago), Model: "chat", Tenant: "ann", Key: "k", KeyName: "=wiki", Status: "ok", Prompt: 10, Cached: 4, Answer: 1}
		harness.Must(t, json.NewEncoder(&requests).Encode(r))
		harness.Must(t, json.NewEncoder(&entries).Encode(apitype.AuditEntry{At: noon(ago), Name: "old-caller"}))
	}
	for name, text := range map[string]string{
		rotatedRequests: requests.String(),
		"audit/audit-2020-01-01T00-00-00.000.jsonl": entries.String(),
		"model-usage.json":                          `{"chat":{"ann":{"requests":900,"prompt_tokens":9000}}}`,
	} {
		harness.Must(t, os.MkdirAll(filepath.Dir(filepath.Join(s.Data, name)), 0o700))
		harness.Must(t, os.WriteFile(filepath.Join(s.Data, name), []byte(text), 0o600))
	}
	s.Start()
	s.Ready(t.Context())
	return s, func(ago int) string { return noon(ago).Format(time.DateOnly) }
}

const rotatedRequests = "requests/requests-2020-01-01T00-00-00.000.jsonl"

func TestEachPeriodIsCompleteOrSaysSo(t *testing.T) {
	t.Parallel()
	s, daysAgo := agedServer(t)
	for _, reader := range []struct {
		command, row string
		inside       int // rows in the last 30 days
	}{
		{"ps --since FROM", "old-job", 2},
		{"slurm sacct -aX -S FROM -E TO", "old-job", 2},
		{"report --since FROM --until TO --by tenant -o json", `"cancelled": 2`, 2},
		{"audit --since FROM --until TO", "old-caller", 30},
		{"models usage --since FROM --until TO -o csv", "'=wiki,30,0,300,30\n", 1},
		{"models usage --since FROM --until TO -o json", `"cached_tokens": 120`, 1},
		{"models usage --since FROM --until TO", " 120\n", 1},
		{"models requests --since FROM -o csv", "'=wiki", 30},
	} {
		for period, days := range map[string][2]int{"inside": {30, 1}, "across": {880, 1}, "before": {880, 800}} {
			command := strings.NewReplacer("FROM", daysAgo(days[0]), "TO", daysAgo(days[1])).Replace(reader.command)
			r := s.Run(strings.Fields(command)...)
			rows, warned := strings.Count(r.OK(t), reader.row), strings.Contains(r.Stderr, "warning:")
			if inside := period == "inside"; warned == inside || inside && rows != reader.inside {
				t.Errorf("%s what is kept, %s gives %s", period, command, r)
			}
			t.Logf("%s: %s: %s", period, command, r.Stderr)
		}
	}
}

func TestQuarterOutlivesItsLog(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s, daysAgo := agedServer(t)
	check := func(after string) {
		r := s.Run("models", "usage", "--by", "key,model", "--since", daysAgo(110), "--until", daysAgo(20))
		if !strings.HasSuffix(strings.Join(strings.Fields(r.OK(t)), " "), "TOKENS ann k =wiki chat 91 0 910 91 364") || r.Stderr != "" {
			t.Errorf("after %s: %s", after, r)
		}
	}
	s.StopWith(syscall.SIGKILL) // It is probably still filling the totals.
	s.Start()
	s.Ready(t.Context())
	check("a kill")
	harness.Must(t, os.Remove(filepath.Join(s.Data, rotatedRequests)))
	check("rotation")
	s.StopWith(syscall.SIGTERM)
	s.Start()
	s.Ready(t.Context())
	check("a restart")

	archive := filepath.Join(t.TempDir(), "backup.tar.gz")
	s.MustRun("backup", archive)
	s = &harness.Server{T: t, Data: t.TempDir(), GPUs: s.GPUs, ClientEnv: s.ClientEnv}
	s.MustRun("restore", archive)
	s.Start()
	s.Ready(t.Context())
	check("a restore")
}

func TestUsageAfterAFailover(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	redis, data := redistest.Start(t), t.TempDir()
	for _, hasFormerFiles := range []bool{true, true, false} {
		if !hasFormerFiles {
			harness.Must(t, os.RemoveAll(filepath.Join(data, "model-usage-daily")))
		}
		config := filepath.Join(t.TempDir(), "config.yaml")
		harness.Must(t, os.WriteFile(config, fmt.Appendln(nil, "journal: {lease: 10s} # A busy machine must not end a term."), 0o600))
		leader := harness.NewReplica(t, data, redis.URL(), "--config", config)
		leader.Start()
		harness.WaitLeader(t.Context(), t, []*harness.Replica{leader})
		usage, err := adminOf(leader).ModelUsageBetween(t.Context(), "24h", "")
		harness.Must(t, err)
		if strings.Contains(usage.Incomplete, "another server") == hasFormerFiles {
			t.Errorf("with the former leader's files: %v, the answer lacks %q", hasFormerFiles, usage.Incomplete)
		}
		leader.StopWith(syscall.SIGTERM)
	}
}
