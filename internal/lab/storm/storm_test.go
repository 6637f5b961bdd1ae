package storm

import (
	"flag"
	"slices"
	"testing"
)

var (
	seeds = flag.Int("seeds", 300, "histories to play")
	from  = flag.Uint64("from", 0, "seed of the first")
	keep  = flag.String("keep", "", "directory for the logs of failures")
)

// TestStorm expects no violation under any mix of faults.
func TestStorm(t *testing.T) {
	n := *seeds
	if testing.Short() {
		n = min(n, 25)
	}
	r, err := Run(t.Context(), Options{Seeds: n, Seed: *from, LogDir: *keep})
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range r.Failures {
		t.Errorf("%s: step %d, shrunk to %d: %s: %.600s", f.ReproCommand, f.Step, f.Shrunk, f.Kind, f.Message)
	}
	t.Logf("%d violations in %d histories of %d steps: %d facts, %d tasks acknowledged, %v", r.Violations, r.Seeds, r.Steps, r.Facts, r.Acknowledged, r.Faults)
	if n >= 250 {
		checkFaultCoverage(t, r)
	}
}

// checkFaultCoverage fails if some kind of fault or fact never occurred, because it would go untested.
func checkFaultCoverage(t *testing.T, r *Result) {
	t.Helper()
	for _, f := range allFaults() {
		if r.Faults[f] == 0 {
			t.Errorf("%s never happened in %d histories", f, r.Seeds)
		}
	}
	for f := range r.Faults {
		if !slices.Contains(allFaults(), f) {
			t.Errorf("fault %s is not in the list", f)
		}
	}
	for _, kind := range []string{"task.submitted", "task.suspended", "task.resumed", "part.resized", "task.movefailed", "part.freeretry", "member.unclear", "team.set", "team.removed"} {
		if r.FactsByKind[kind] == 0 {
			t.Errorf("fact %s never happened in %d histories", kind, r.Seeds)
		}
	}
}

// allFaults lists every kind of fault.
func allFaults() []Fault {
	return []Fault{"crash", "command_done_unheard", "command_lost", "append_refused", "append_reply_lost", "append_torn", "snapshot_failed",
		"driver_partition", "runner_partition", "answer_cut_off", "delay", "late_answer", "reorder", "duplicate", "command_twice",
		"client_retry", "client_retry_unsure", "config_change", "clock_forward", "clock_back", "clock_set",
		"host_lost", "host_away", "late_word", "host_back", "host_rebooted", "gpu_broken", "gpu_repaired", "gpu_verdict", "program_fault", "process_failed",
		"carve_failed", "carve_half", "free_half", "start_failed", "stop_failed", "watch_failed", "suspend_failed", "resume_failed", "resume_refused"}
}

// TestRegressionSeeds reruns rare histories that once failed. They are meaningful as long as plan generation is
// unchanged.
func TestRegressionSeeds(t *testing.T) {
	for seed, what := range map[uint64]string{
		4088:  "a server forgets an ended task, and its append fails",
		60188: "a server dies before resuming a wrongly suspended process",
	} {
		r, err := Run(t.Context(), Options{Seeds: 1, Seed: seed})
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range r.Failures {
			t.Errorf("%s: %s: %s", what, f.Kind, f.Message)
		}
	}
}
