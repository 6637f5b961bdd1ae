package models

import (
	"regexp"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestDoctorRunSleepsAModel breaks, in the stand-in, what the step checks.
func TestDoctorRunSleepsAModel(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for fault, want := range map[string]string{
		"none": `ok +run-model +an engine of \d+ MiB answers the same.*the next sleep.*a switch takes [\d.]+ s \(assumed: 0\.[1-9]\d s\); ` +
			`answers go on rightly after a pause.*reloads in.*s with --load-format instanttensor.*s with the default`,
		"instanttensor": `ok +run-model .*instanttensor failed, so the engine was started again`,
		"reload":        `(?i)fail +run-model .* answers differently`,
		"garbage":       `(?i)fail +run-model .* answers differently`,
		"stale":         `(?i)fail +run-model .* answers differently`,
		"sleep":         `(?i)fail +run-model .* instead of asleep.*illegal memory access`,
		"loses":         `(?i)fail +run-model .* a pause in mid-answer has failed its check`,
		"exit":          `(?i)fail +run-model .* instead of awake`,
	} {
		t.Run(fault, func(t *testing.T) {
			s := newModelServer(t, 1, "0.36.0")
			s.addModel("chat", unrelatedModel(0), "--env", "STANDIN_WAKE_FAULT="+fault, "--env", "STANDIN_PAUSE_FAULT="+fault, "--", fixedCache)
			if fault != "garbage" { // That case begins with a cold model.
				s.ask("chat")
			}
			got := s.run("doctor", "--run")
			t.Log(regexp.MustCompile(`\w+ +run-model.*`).FindString(got.Stdout))
			if !regexp.MustCompile(want).MatchString(got.Stdout) {
				t.Errorf("want %s in\n%s", want, got.Output())
			}
			if fault == "none" {
				s.wantStarts("chat", 1)
				if got := s.events("reload", "chat"); len(got) != 3 {
					t.Errorf("want a reload with its own loader and two for the comparison, got %v", got)
				}
			}
		})
	}
}
