package models

import (
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRunningRequestsShowOnlyKnownTokens(t *testing.T) {
	unstreamed := apitype.RunningRequest{Key: "k", Tenant: "ann", AgeS: 3, Prompt: 20}
	streamed := unstreamed
	streamed.Answer = 7
	var out strings.Builder
	showRunning(&out, slices.Repeat([]apitype.RunningRequest{unstreamed, streamed}, 6))
	text := strings.Join(strings.Fields(out.String()), " ")
	unittest.Equal(t, "pairs of rows", strings.Count(text, "k ann 3s 20 – k ann 3s 20 7"), 5)
	unittest.Contains(t, "the rest", text, "2 more are listed")
}
