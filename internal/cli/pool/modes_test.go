package pool

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestPoolNotes(t *testing.T) {
	got := poolNotes(apitype.Pool{Name: "p", Mode: "static", Fallback: "pool p fell back", ModeLog: []string{"a move"}, Shadow: &apitype.Shadow{Sentence: "static holds 249 GPUs"}, Lent: []apitype.Loan{
		{Borrower: "q", GPUs: 1.5, GPUHours: 20.25, Loans: 7, Called: 2, MeanS: 12, LongestS: 75}, {Borrower: "r", Loans: 1}}})
	want := `pool p fell back
  a move
pool p: static holds 249 GPUs
pool p has lent 1.5 GPUs to q now, 20.25 GPU hours so far; of 7 loans, 2 were reclaimed, taking 12s on average and 1m15s at most
pool p has lent 0 GPUs to r now, 0 GPU hours so far`
	if strings.Join(got, "\n") != want {
		t.Errorf("got %s\nwant %s", strings.Join(got, "\n"), want)
	}
}
