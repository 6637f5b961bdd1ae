package slo

import (
	"fmt"
	"slices"
	"time"
)

// Summary describes how a set of requests was served. Percentiles cover only complete responses.
type Summary struct {
	Requests   int         `json:"requests"`
	Failed     int         `json:"failed"`
	Good       float64     `json:"good"` // share of the requests
	TTFT       Percentiles `json:"ttft_s"`
	LongestGap Percentiles `json:"longest_gap_s"` // of each stream
	Total      Percentiles `json:"total_s"`       // from the request to its last token
}

// Percentiles are in seconds.
type Percentiles struct {
	P50 float64 `json:"p50"`
	P90 float64 `json:"p90"`
	P99 float64 `json:"p99"`
}

// Definition is the text with which reports define a good request.
const Definition = "A request is good if it is answered in full, its first token comes within the TTFT limit, token n comes by that " +
	"limit plus n inter-token limits, and no two tokens are more than 1 s apart."

// Columns are the headings of Summary.Cells.
func Columns() []string {
	return []string{"good", "failed", "TTFT p50/p99", "longest gap p50/p99", "total p50/p99"}
}

// Cells formats the summary for a table.
func (s Summary) Cells() []string {
	return []string{fmt.Sprintf("%.1f %%", 100*s.Good), fmt.Sprint(s.Failed), s.TTFT.String(), s.LongestGap.String(), s.Total.String()}
}

func (p Percentiles) String() string { return fmt.Sprintf("%.2f / %.2f s", p.P50, p.P99) }

// Tally collects requests for a Summary.
type Tally struct {
	good, failed      int
	ttft, gaps, total []time.Duration
}

// Add counts a request that has ended.
func (t *Tally) Add(s *Stream, complete bool) {
	if !complete {
		t.failed++
		return
	}
	if s.Good() {
		t.good++
	}
	t.ttft = append(t.ttft, s.First)
	t.gaps = append(t.gaps, s.LongestGap)
	t.total = append(t.total, s.Last)
}

// Merge counts the requests of another tally too.
func (t *Tally) Merge(x *Tally) {
	t.good, t.failed = t.good+x.good, t.failed+x.failed
	t.ttft, t.gaps, t.total = append(t.ttft, x.ttft...), append(t.gaps, x.gaps...), append(t.total, x.total...)
}

// Summary summarises the requests so far.
func (t *Tally) Summary() Summary {
	n := len(t.ttft) + t.failed
	return Summary{
		Requests:   n,
		Failed:     t.failed,
		Good:       float64(t.good) / float64(max(n, 1)),
		TTFT:       percentiles(t.ttft),
		LongestGap: percentiles(t.gaps),
		Total:      percentiles(t.total),
	}
}

func percentiles(all []time.Duration) Percentiles {
	if len(all) == 0 {
		return Percentiles{}
	}
	slices.Sort(all)
	last := len(all) - 1
	return Percentiles{all[last/2].Seconds(), all[last*9/10].Seconds(), all[last*99/100].Seconds()}
}
