package rollout

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
)

func TestRegression(t *testing.T) {
	r := Rollout{MaxWaitRatio: 1.2, MaxMoreFailures: 0.05}
	failing, slow := Sample{Ended: 100, Failed: 40}, Sample{WaitCount: 2, TotalWait: 200 * time.Second}
	for name, c := range map[string]struct {
		baseline, trial Sample
		want            string
	}{
		"failures near the baseline": {failing, Sample{Ended: 100, Failed: 44}, ""},
		"more failures":              {failing, Sample{Ended: 100, Failed: 46}, "at most 45 % was allowed"},
		"too few tasks":              {Sample{}, Sample{Ended: 4, Failed: 4}, ""},
		"just enough tasks":          {Sample{}, Sample{Ended: 5, Failed: 1}, "at most 5 % was allowed"},
		"waits near the baseline":    {slow, Sample{WaitCount: 1, TotalWait: 129 * time.Second}, ""},
		"longer waits":               {slow, Sample{WaitCount: 1, TotalWait: 131 * time.Second}, "at most 2m10s was allowed"},
	} {
		got := r.regression(Step{Pool: "p", Baseline: c.baseline}, c.trial)
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestDescribeRecord(t *testing.T) {
	for body, want := range map[string]string{`{"how":"rolled_back","why":"slow"}`: "the rollout has ended, rolled back: slow", "{": ""} {
		if got := Describe(engine.Opaque{Name: kindEnded, Body: []byte(body)}); got != want {
			t.Errorf("%s: got %q, want %q", body, got, want)
		}
	}
}
