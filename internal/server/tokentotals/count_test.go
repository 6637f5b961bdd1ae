package tokentotals

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWhatCounts(t *testing.T) {
	type counts struct{ requests, failed int64 }
	for want, requests := range map[counts][]apitype.ModelRequest{
		{1, 0}: {{Status: "ok"}, {Status: "left"}, {Status: "context_length_exceeded", Mistake: true}},
		{1, 1}: {{Status: "server_error", Verdict: "bad"}, {Status: "invalid", Prompt: 3}}, // 0.11.0 logged no mistakes.
		{0, 0}: {{Status: "model_not_found"}},
	} {
		for _, r := range requests {
			u := usageOf(r)
			unittest.Equal(t, r.Status, counts{u.Requests, u.Failed}, want)
		}
	}
}
