package models

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestDoctorRunSleepsAModel breaks, in the stand-in, what the step checks.
func TestDoctorRunSleepsAModel(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	inFile := map[string]string{
		"none":          `engine +vllm 0\.36\.0\n# +weights +\d+ MiB(?s:.*)gpu-asleep +\d+ MiB +1792 MiB(?s:.*)sleep-kind +copy-once`,
		"instanttensor": `instanttensor failed.*ImportError`,
		"reload":        `reload from disk failed .*a wrong answer.*passed before: first sleep`,
		"garbage":       `first wake failed .*a wrong answer.*passed before: start [\d.]+ s, first sleep`,
		"stale":         `wake.* failed .*a wrong answer`,
		"sleep":         `first sleep failed .*illegal memory access`,
		"loses":         `pause in mid-answer failed .*answers were damaged.*first wake [\d.]+ s`,
		"exit":          `first wake failed`,
	}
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
			path := filepath.Join(t.TempDir(), "report")
			got := s.run("doctor", "--run", "--report", path)
			file, err := os.ReadFile(path)
			harness.Must(t, err)
			if !regexp.MustCompile(inFile[fault]).Match(file) {
				t.Errorf("want %s in\n%.3000s", inFile[fault], file)
			}
			unittest.Equal(t, "the file names the model", strings.Contains(string(file), "chat"), false)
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
