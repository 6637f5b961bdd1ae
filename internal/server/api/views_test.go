package api_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/report"
	"github.com/gpupool/gpupool/internal/cli/top"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// drawPool gives a pool of eight GPUs a floor, workers, jobs, borrowers, a booking and cordons.
func drawPool(t *testing.T, rng *rand.Rand) *world {
	rules := work.BookingRules{MaxDuration: 9 * time.Hour, MaxAdvance: time.Hour, MaxPerTenant: 1}
	w := start(t, options{ownFloor: true, shape: "1x8xH100-80GB", pools: []work.Pool{{Name: "main", Mode: work.Dynamic, Booking: rules}}})
	apply := func(ev engine.Event) {
		_, err := w.host.Apply(t.Context(), ev)
		ok(t, err)
	}
	apply(engine.SetTenant{Tenant: work.Tenant{Name: work.ModelsTenant}})
	apply(engine.SetFloor{Pool: "main", Floor: &work.Floor{
		GPUs: rng.IntN(5), Needed: rng.IntN(2), Request: work.Request{GPUs: 1}, Models: []string{"secret"},
	}})
	if rng.IntN(3) == 0 {
		apply(engine.SetTenant{Tenant: work.Tenant{Name: "carol"}})
		apply(engine.Book{Tenant: "carol", Pool: "main", GPUs: 1, Duration: 8 * time.Hour})
	}
	for range rng.IntN(2) {
		_, err := w.admin.JudgeGPU(t.Context(), fmt.Sprint(rng.IntN(8)), "cordon", "")
		ok(t, err)
	}
	for i, workers, jobs := 0, rng.IntN(3), rng.IntN(7); i < workers+jobs; i++ {
		s := work.Spec{Tenant: work.ModelsTenant, Pool: "main", Priority: work.Normal, Command: []string{"x"}, Request: work.Request{GPUs: 1}}
		if i < workers {
			s.Labels = map[string]string{work.WorkerLabel: "1"}
		} else {
			s.Tenant, s.Request.GPUs, s.MaxRuntime = []string{"alice", "bob"}[rng.IntN(2)], 1+rng.IntN(3), 50*time.Minute
			s.CheckpointInterval = time.Duration(rng.IntN(2)) * time.Minute
		}
		apply(engine.Submit{Spec: s})
	}
	return w
}

// view runs a command, and sums the numbers that the first group of a pattern matches. Without a group it counts matches.
func (w *world) view(token, command, pattern string) (sum int) {
	w.t.Setenv("GPUPOOL_SERVER", w.url)
	w.t.Setenv("GPUPOOL_TOKEN", token)
	var out strings.Builder
	env := &cmdenv.Env{Out: &out, Err: &out, In: strings.NewReader("")}
	if cli.Main(w.t.Context(), env, strings.Fields(command), top.Commands, report.Commands) != 0 || strings.Contains(out.String(), "secret") {
		w.t.Errorf("%s: %s", command, &out)
	}
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(out.String(), -1) {
		n, _ := strconv.Atoi(append(match, "1")[1])
		sum += n
	}
	return sum
}

// webTotals has the web UI's own code count a map.
func (w *world) webTotals(token string) string {
	code, err := os.ReadFile("../web/page/fleet.js")
	ok(w.t, err)
	node := exec.CommandContext(w.t.Context(), "node", "--input-type=module")
	node.Stdin = strings.NewReader(fmt.Sprintf(`%s; const fleet = new Fleet(); fleet.load(%s); const t = totals(fleet);
process.stdout.write([t.free, t.kept, t.reclaimable, t.unusable, t.hidden].join(' '))`, code, w.call(token, "GET", "/v1/map", "").body))
	out, err := node.Output()
	ok(w.t, err)
	return string(out)
}

// TestViewsAgree puts a pool into drawn states. Every view must count them alike, for an admin and for a user.
func TestViewsAgree(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequirePrograms(t, "node")
	seen := map[string]int{}
	for seed := range uint64(24) {
		w := drawPool(t, rand.New(rand.NewPCG(seed, 1)))
		n, used, others := map[string]int{}, 0, false
		for _, g := range all[apitype.GPU](t, w.admin.GPUs(t.Context(), client.GPUQuery{})) {
			n[g.State]++
			if g.State == "kept" {
				g.State += " for " + g.Kept.For
			}
			seen[g.State]++
			used += len(g.Holders)
			others = others || len(g.Holders) > 0 && g.Holders[0].Tenant != "alice"
		}
		for who, token := range map[string]string{"admin": w.adminToken, "alice": w.aliceToken} {
			for _, v := range []struct {
				command, pattern string
				want             int
			}{
				{"gpus", `kept for .* until `, n["kept"]},
				{"gpus", `lent by`, n["lent"]},
				{"gpus", `reclaimable`, n["reclaimable"]},
				{"hosts", `main +(\d+) of 8`, n["free"]},
				{"hosts -o json", `"kept_gpus": (\d+)`, n["kept"]},
				{"pools", `dynamic +1 +8 +(\d+)`, n["free"]},
				{"top --once", `allocated, (\d+) free`, n["free"]},
				{"top --once", `\(kept for`, n["kept"]},
				{"slurm sinfo -O GresUsed:40", `80gb:(\d+)`, used + n["kept"]},
				{"quota", `(\d+) GPUs?: kept for .* until `, n["kept"]},
				{"quota", `(\d+) GPUs?: lent`, n["lent"]},
				{"report", `Kept now: (\d+)`, n["kept"]},
				{"report", `Reclaimable now: (\d+)`, n["reclaimable"]},
			} {
				if got := w.view(token, v.command, v.pattern); got != v.want {
					t.Errorf("seed %d, %s: %s shows %d for %q, want %d", seed, who, v.command, got, v.pattern, v.want)
				}
			}
			want := fmt.Sprint(n["free"], n["kept"], n["reclaimable"], n["unusable"], others && who == "alice")
			if got := w.webTotals(token); got != want {
				t.Errorf("seed %d, %s: the web UI counts %s, want %s", seed, who, got, want)
			}
		}
		w.stop()
	}
	t.Log(seen)
	if len(seen) != 8 {
		t.Error("want every state, and GPUs that are kept for each of three reasons")
	}
}
