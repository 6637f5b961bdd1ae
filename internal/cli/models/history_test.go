package models

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

// A server of 0.14.0 sends Serving, and no Use.
func TestHistoryOfAnOlderServer(t *testing.T) {
	for _, c := range []struct {
		history []apitype.ModelHistoryEntry
		want    int
	}{
		{[]apitype.ModelHistoryEntry{{State: "proven"}, {State: "proven", Serving: true}}, 1},
		{[]apitype.ModelHistoryEntry{{State: "proven"}, {State: "untried", Serving: true}}, 0},
		{[]apitype.ModelHistoryEntry{{State: "proven", Use: apitype.UseServing}, {State: "started", Serving: true}}, 1},
	} {
		var out strings.Builder
		showHistory(&out, c.history, false)
		if got := strings.Count(out.String(), ", serving"); got != c.want {
			t.Errorf("%d revisions are marked as serving, want %d:\n%s", got, c.want, &out)
		}
	}
}
