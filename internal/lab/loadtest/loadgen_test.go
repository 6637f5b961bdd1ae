package loadtest

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// loadgenCase is a run of testdata/loadgen.py, in which so many queries are made to miss each limit.
type loadgenCase struct {
	Queries  int
	LateTTFT int
	LateTPOT int
}

// loadgenRun is what LoadGen measured and concluded. Times are in nanoseconds.
type loadgenRun struct {
	Valid     bool          `json:"valid"`
	TTFTLimit time.Duration `json:"ttft_limit"`
	TPOTLimit time.Duration `json:"tpot_limit"`
	TTFTP99   time.Duration `json:"ttft_p99"`
	TPOTP99   time.Duration `json:"tpot_p99"`
	Samples   [][3]int64    `json:"samples"` // TTFT, latency, tokens
}

// TestVerdictMatchesLoadGen runs the real LoadGen on both sides of its thresholds, and judges the
// latencies that LoadGen itself recorded. A stall therefore changes both verdicts alike.
func TestVerdictMatchesLoadGen(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequirePrograms(t, "python3")
	installed, err := filepath.Abs("../../../bin/loadgen")
	if _, missing := os.Stat(filepath.Join(installed, "version")); err != nil || missing != nil {
		hosttest.Skip(t, "MLPerf's LoadGen is not installed (scripts/setup-loadgen.sh)")
	}
	for _, c := range []loadgenCase{{458, 0, 0}, {459, 0, 0}, {661, 1, 0}, {662, 1, 0}, {661, 0, 1}, {662, 0, 1}, {662, 1, 1}, {837, 2, 0}, {838, 2, 2}, {1000, 0, 20}} {
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), "python3", "testdata/loadgen.py", t.TempDir(), fmt.Sprint(c.Queries), fmt.Sprint(c.LateTTFT), fmt.Sprint(c.LateTPOT))
		cmd.Env = append(os.Environ(), "PYTHONPATH="+installed)
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		var theirs loadgenRun
		if err != nil || json.Unmarshal(out, &theirs) != nil || len(theirs.Samples) != c.Queries {
			t.Fatalf("%+v: %v, %d samples\n%s", c, err, len(theirs.Samples), &stderr)
		}

		o := ModelOptions{Options: Options{Scenario: Server, Queries: c.Queries}, TTFT: theirs.TTFTLimit, TPOT: theirs.TPOTLimit}
		var ours ModelResult
		var samples []sample
		for _, s := range theirs.Samples {
			samples = append(samples, sample{ttft: time.Duration(s[0]), latency: time.Duration(s[1]), outputTokens: int(s[2])})
			ours.countLate(o, samples[len(samples)-1])
		}
		ours.summarise(o, samples, time.Second)
		ours.setVerdict(o, len(samples), time.Second)
		t.Logf("%d queries, %d late TTFT, %d late TPOT: LoadGen valid=%t, ours valid=%t", c.Queries, ours.LateTTFT, ours.LateTPOT, theirs.Valid, ours.Passed())
		if ours.Passed() != theirs.Valid || ours.TTFT.P99 != millis(theirs.TTFTP99) || ours.TPOT.P99 != millis(theirs.TPOTP99) {
			t.Errorf("%+v: ours is %s with p99 %g and %g ms; LoadGen has valid=%t with %s and %s",
				c, ours.Verdict, ours.TTFT.P99, ours.TPOT.P99, theirs.Valid, theirs.TTFTP99, theirs.TPOTP99)
		}
	}
}
