package serving

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
)

const (
	scoreboardFile = "testdata/scoreboard.txt"
	baselinesFile  = "testdata/baselines.txt"

	floatingPointLine = "# floating point: "
	resultsHead       = "scenario                         seed policy                gpus   held  nodes   good  from0  worst failed starts answer needed  moves digest\n"
)

// result is one line of a recording. Shares are in percent. The starts and the moves are of an hour after the warm-up, and
// answer is the median in seconds.
type result struct {
	name   string
	seed   uint64
	policy string

	gpus, held, nodes, good, fromStart, worstKind, failed, starts, answer float64

	needed, moves float64 // of gpupool alone, like the digest of its commands
	digest        string
}

func newResult(name string, seed uint64, policy string, gpus int, s Score) result {
	return result{
		name: name, seed: seed, policy: policy, gpus: float64(gpus), held: s.MeanGPUs, nodes: s.MeanHosts,
		good: 100 * s.ClientSLO.Good, fromStart: 100 * s.GoodFromStart, worstKind: 100 * s.WorstKindGood,
		failed: float64(s.Failed), starts: s.StartsPerHour, answer: s.ClientSLO.Total.P50, digest: "-",
	}
}

func (r result) String() string {
	return fmt.Sprintf("%-32s %4d %-20s %5.0f %6.1f %6.1f %6.1f %6.1f %6.1f %6.0f %6.0f %6.1f %6.0f %6.0f %s", r.name, r.seed, r.policy,
		r.gpus, r.held, r.nodes, r.good, r.fromStart, r.worstKind, r.failed, r.starts, r.answer, r.needed, r.moves, r.digest)
}

func (r result) compare(x result) int {
	return cmp.Or(cmp.Compare(r.name, x.name), cmp.Compare(r.seed, x.seed), cmp.Compare(r.policy, x.policy))
}

// recording is the content of a file of results.
type recording struct {
	floatingPoint string // of the machine that made it
	results       []result
}

func readRecording(t *testing.T, file string) (all recording) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	head, lines, _ := strings.Cut(string(text), "\n"+resultsHead)
	all.floatingPoint = strings.TrimPrefix(head, floatingPointLine)
	for line := range strings.Lines(lines) {
		var r result
		if _, err := fmt.Sscan(line, &r.name, &r.seed, &r.policy, &r.gpus, &r.held, &r.nodes, &r.good, &r.fromStart, &r.worstKind,
			&r.failed, &r.starts, &r.answer, &r.needed, &r.moves, &r.digest); err != nil {
			t.Fatalf("%s: %q: %v", file, line, err)
		}
		all.results = append(all.results, r)
	}
	return all
}

// extremes returns the best and the worst of each figure over a scenario's seeds. They are zero if it has none.
func (all recording) extremes(name, policy string) (best, worst result) {
	for _, r := range all.results {
		if r.name != name || r.policy != policy {
			continue
		}
		best, worst = cmp.Or(best, r), cmp.Or(worst, r)
		best.good, best.worstKind, best.failed, best.held = max(best.good, r.good), max(best.worstKind, r.worstKind), min(best.failed, r.failed), min(best.held, r.held)
		worst.good, worst.worstKind, worst.failed, worst.held = min(worst.good, r.good), min(worst.worstKind, r.worstKind), max(worst.failed, r.failed), max(worst.held, r.held)
		worst.fromStart, worst.needed, worst.nodes = min(worst.fromStart, r.fromStart), max(worst.needed, r.needed), max(worst.nodes, r.nodes)
		worst.starts, worst.answer = max(worst.starts, r.starts), max(worst.answer, r.answer)
	}
	return best, worst
}

// exceedsSpread reports whether a result is worse than its recording, by more than the recorded seeds differ.
func (all recording) exceedsSpread(was, got result) bool {
	const rounding = 0.1
	best, worst := all.extremes(got.name, got.policy)
	return was.good-got.good > best.good-worst.good+rounding ||
		was.worstKind-got.worstKind > best.worstKind-worst.worstKind+rounding ||
		got.failed-was.failed > worst.failed-best.failed ||
		got.held-was.held > worst.held-best.held+rounding
}

// objection returns why a result is not acceptable, or "". It must equal its recording, unless this machine computes
// differently or a new recording is being made.
func (all recording) objection(got result, isNew bool) string {
	i := slices.IndexFunc(all.results, func(x result) bool { return x.compare(got) == 0 })
	exact := !isNew && all.floatingPoint == floatingPoint()
	switch {
	case i < 0 && isNew:
		return ""
	case i < 0:
		return fmt.Sprintf("it is not recorded: run this test with -record\n%s%s", resultsHead, got)
	case exact && all.results[i].String() != got.String():
		return fmt.Sprintf("it differs from its recording; to accept that, run this test with -record\n%s%s\n%s", resultsHead, all.results[i], got)
	case !exact && all.exceedsSpread(all.results[i], got):
		return fmt.Sprintf("it is worse than it was recorded, by more than its seeds differ\n%s%s\n%s", resultsHead, all.results[i], got)
	}
	return ""
}

// referee compares results with a file as it was when the test began. With -record it also writes them there.
type referee struct {
	file   string
	before recording
	mu     sync.Mutex
}

func newReferee(t *testing.T, file string) *referee {
	t.Helper()
	r := &referee{file: file, before: readRecording(t, file)}
	if r.before.floatingPoint != floatingPoint() {
		t.Logf("this machine's floating point (%s) is not that of %s, so results need only be within the spread of their seeds", floatingPoint(), file)
	}
	return r
}

func (r *referee) check(t *testing.T, got result) {
	t.Helper()
	t.Log(got)
	if why := r.before.objection(got, *record); why != "" {
		t.Error(why)
	}
	if !*record {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	all := append(slices.DeleteFunc(readRecording(t, r.file).results, func(x result) bool { return x.compare(got) == 0 }), got)
	slices.SortFunc(all, result.compare)
	text := []byte(floatingPointLine + floatingPoint() + "\n" + resultsHead)
	for _, x := range all {
		text = fmt.Appendln(text, x)
	}
	if err := os.WriteFile(r.file, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestRecordingIsExactOnTheSameArithmetic(t *testing.T) {
	first := result{name: "row", seed: 1, good: 98, digest: "a"}
	second := result{name: "row", seed: 2, good: 97, digest: "b"}
	otherDigest, within, beyond := first, first, first
	otherDigest.digest, within.good, beyond.good = "c", 97.2, 96
	for _, c := range []struct {
		floatingPoint string
		isNew         bool
		got           result
		accepted      bool
	}{
		{floatingPoint(), false, first, true},
		{floatingPoint(), false, otherDigest, false},
		{floatingPoint(), false, within, false},
		{floatingPoint(), false, result{name: "other"}, false},
		{floatingPoint(), true, within, true},
		{floatingPoint(), true, beyond, false},
		{"another", false, within, true},
		{"another", false, beyond, false},
	} {
		if why := (recording{c.floatingPoint, []result{first, second}}).objection(c.got, c.isNew); (why == "") != c.accepted {
			t.Errorf("%+v: %q", c, why)
		}
	}
}
