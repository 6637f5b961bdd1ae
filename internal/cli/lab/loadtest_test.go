package lab

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/loadtest"
)

func TestLoadtestRefuses(t *testing.T) {
	for _, args := range []string{"--scenario burst", "--shapes odd", "--clients 0", "--clients 1000000", "--duration 0s", "--duration -1s", "--bound 0s", "--qps 0", "--qps NaN",
		"--queries 0", "--soak -1", "--soak 10 --keep", "--soak 10 --run", "more",
		"--ttft 1s", "--output-tokens 5", "--model=", "--model m --scenario single-stream", "--model m --bound 1s", "--model m --soak 5", "--model m --tenant a", "--model m --tpot 0s",
		"--model m --output-tokens 1", "--model m --prompt-tokens 0", "--model m --prompt-tokens 99999999999", "--model m --qps 0", "--model m --scenario offline --qps 1"} {
		if code, _, errs := runApp(t.Context(), append([]string{"loadtest"}, strings.Fields(args)...)...); code != cmdenv.ExitUsage {
			t.Errorf("loadtest %s: exit code %d, %s", args, code, errs)
		}
	}
}

func TestLoadPage(t *testing.T) {
	var b strings.Builder
	pageText(&b, (&loadtest.Result{Scenario: loadtest.Server, AckedPerS: 1234.5, Acked: 10, Refused: 2, QPS: 100, BoundMS: 50, Late: 3, FirstError: "the queue is full", Scaled: 4,
		Latency: loadtest.Latency{P50: 1, P99: 2.5}, Verdict: loadtest.Verdict{Reasons: []string{"too slow", "too short"}},
		Soak: &loadtest.Soak{Tasks: 100, Points: []loadtest.Point{{Tasks: 50, ElapsedS: 1, RSSMiB: 64}}, Growth: 0.02, Flat: true}}).Page(false))
	for _, want := range []string{"1234", "2.50 ms", "INVALID: too slow; too short", "over the bound of 50.00 ms", "the queue is full", "4 shapes were scaled down", "64 MiB", "memory is flat"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("nothing of %q in\n%s", want, b.String())
		}
	}
}
