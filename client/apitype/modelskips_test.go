package apitype

import "testing"

func TestExplainTarget(t *testing.T) {
	for want, r := range map[string]ModelRequest{
		"": {Status: "ok", Model: "big", Selector: "auto"},
		"the split gives new a share of the conversations, so new answered": {Status: "ok", Model: "new", Split: true},
		"new answered with an error; big was busy and had not begun in time, so small answered": {
			Status: "ok", Model: "small", Skipped: ModelSkips{{Model: "new", Reason: "failed"}, {Model: "big", Reason: "queued", State: "busy"}},
		},
		"small was skipped as novel; the request ended with big": {
			Status: "unavailable", Model: "big", Skipped: ModelSkips{{Model: "small", Reason: "novel"}},
		},
	} {
		if got := r.ExplainTarget(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
