package lab

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/storm"
)

func TestStorm(t *testing.T) {
	code, out, errs := runApp(t.Context(), "lab", "storm", "--seeds", "3", "--seed", "5", "-o", "json")
	var r storm.Result
	if err := json.Unmarshal([]byte(out), &r); err != nil || code != 0 || errs != "" {
		t.Fatalf("exit code %d, %v, %s", code, err, errs)
	}
	if r.Seeds != 3 || r.Seed != 5 || r.Steps != 3*storm.DefaultSteps || r.Violations != 0 || r.Acknowledged == 0 || r.Faults["crash"] == 0 {
		t.Errorf("got %+v", r)
	}
	code, out, _ = runApp(t.Context(), "lab", "storm", "--seeds", "3", "--seed", "5")
	for _, want := range []string{"histories", "violations", "lost", "doubled", "append reply lost", "digest " + r.Digest} {
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("exit code %d, want 0 and %q in\n%s", code, want, out)
		}
	}
}

func TestStormRefuses(t *testing.T) {
	for _, args := range []string{"--seeds 0", "--steps -1", "--seeds 100000000", "--seed -1", "more"} {
		if code, _, errs := runApp(t.Context(), append([]string{"lab", "storm"}, strings.Fields(args)...)...); code != cmdenv.ExitUsage {
			t.Errorf("storm %s: exit code %d, %s", args, code, errs)
		}
	}
}

func TestStormText(t *testing.T) {
	var b strings.Builder
	r := storm.Result{Seeds: 10, Seed: 1, Violations: 2, Lost: 1, Digest: "00ff", Failures: []storm.Failure{
		{Seed: 3, Kind: "lost", Message: "task 1 was acknowledged, and is not known", Step: 80, Shrunk: 4, Log: "a.log", ReproCommand: "gpupool lab storm --seeds 1 --seed 3 --steps 150"}}}
	pageText(&b, r.Page(false))
	for _, want := range []string{"seed 3: lost: task 1", "shrunk to 4; again: gpupool lab storm", "log a.log", "and 1 more", "Histories 1 to 10"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("nothing of %q in\n%s", want, b.String())
		}
	}
}
