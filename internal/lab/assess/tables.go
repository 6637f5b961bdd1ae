package assess

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// scope describes the assessed GPUs, period and source.
func (res *Result) scope() string {
	hosts := ""
	switch {
	case res.Hosts == 1:
		hosts = " on one host"
	case res.Hosts > 1:
		hosts = fmt.Sprintf(" on %d hosts", res.Hosts)
	}
	return fmt.Sprintf("%d GPUs%s, %s to %s UTC (%s), a reading every %s, from %s", res.GPUs, hosts,
		res.From.Format("2006-01-02 15:04"), res.To.Format("2006-01-02 15:04"), formatDuration(res.To.Sub(res.From)), res.Step, res.Source)
}

// summary returns the main findings as sentences.
func (res *Result) summary() (out []string) {
	h := res.Hours
	known := h.All - h.NoData
	if res.HoldersKnown { // The metrics say which pod or job held each GPU.
		out = append(out, fmt.Sprintf("Of the GPU time with samples %s was unallocated, %s was allocated and idle, %s was in use%s.",
			percent(h.Free, known), percent(h.Idle, known), percent(h.Busy+h.UsedUnallocated, known),
			optionalClause(h.Unknown, known, "allocated with an unknown use")))
	} else {
		out = append(out, fmt.Sprintf("Of the GPU time with samples %s was idle and %s in use%s. The metrics do not identify pods or jobs.",
			percent(h.Idle, known), percent(h.Busy, known), optionalClause(h.Unknown, known, "unknown")))
	}
	if measured := h.Idle + h.Busy; res.HoldersKnown && measured > 0 {
		out = append(out, fmt.Sprintf("While a GPU was allocated and its use known, it was idle for %s of the time.",
			percent(h.Idle, measured)))
	}
	minGPUs, maxGPUs := res.RequiredGPUs()
	out = append(out, fmt.Sprintf("The same work would have needed %s of the %d GPUs%s. "+
		"In a replay on that many with gpupool's scheduler, the p95 wait for a GPU was at most 10 s. "+
		"The lower figure parks idle pods at once; the upper one after the longer idle time, or when another pod is queued.",
		formatRange(minGPUs, maxGPUs), res.GPUs, savingsClause(minGPUs, maxGPUs, res.GPUs)))
	if m := res.Cost; m != nil {
		out = append(out, fmt.Sprintf("At %.2f %s a GPU hour, allocated but idle GPUs cost %.2f %s in this period, "+
			"and unallocated ones %.2f %s. The GPUs saved are worth %.0f to %.0f %s a month.",
			m.Price, m.Currency, m.Idle, m.Currency, m.Free, m.Currency, m.MonthlySavings[0], m.MonthlySavings[1], m.Currency))
	}
	return out
}

func optionalClause(part, all float64, what string) string {
	if part == 0 {
		return ""
	}
	return fmt.Sprintf(", %s was %s", percent(part, all), what)
}

func formatRange(a, b int) string {
	if a == b {
		return strconv.Itoa(a)
	}
	return fmt.Sprintf("%d to %d", a, b)
}

func savingsClause(minGPUs, maxGPUs, installed int) string {
	low := percent(float64(installed-maxGPUs), float64(installed))
	high := percent(float64(installed-minGPUs), float64(installed))
	if low == high {
		return ": " + low + " fewer"
	}
	return fmt.Sprintf(": %s to %s fewer", low, high)
}

func percent(x, total float64) string {
	if total <= 0 {
		return "unknown"
	}
	return fmt.Sprintf("%.1f %%", 100*x/total)
}

func hours(h float64) string { return strconv.FormatFloat(h, 'f', 1, 64) }

// capacityTable shows how many GPUs the same work would need under each strategy, such as parking idle pods (suspending
// them to free their GPUs).
//
// The column MEANS names the strategy. The first pair of columns GPUS and PODS is the optimistic estimate, and the pair
// under CAUTIOUS is the conservative one. PODS counts the pods that the strategy affects.
func (res *Result) capacityTable() htmlreport.Section {
	t := htmlreport.Section{
		Title: "GPUs that the same work needs (each row includes those above it)",
		Head:  []string{"MEANS", "GPUS", "PODS", "CAUTIOUS: GPUS", "PODS"},
		Definitions: "The fewest GPUs on which a replay with gpupool's scheduler keeps the p95 wait for a GPU within 10 s. " +
			"Each GPU model is replayed separately. Suspending and resuming each take 1 s plus the GPU memory at 9.6 GiB/s. " +
			"A slice keeps the pod's p95 utilisation while active under 70 %, with 25 % more memory than its peak. " +
			"A pod that saves more by parking keeps a whole GPU.",
	}
	for i, m := range res.Strategies {
		row := []string{m.Name}
		for _, n := range []Capacity{m.Optimistic, m.Conservative} {
			pods := ""
			if i > 1 { // The first two rows, installed and allocated GPUs, are baselines that affect no pods.
				pods = strconv.Itoa(n.Pods)
			}
			row = append(row, strconv.Itoa(n.GPUs), pods)
		}
		t.AddTextRow(row...)
	}
	return t
}

func (res *Result) hourTable() htmlreport.Section {
	h := res.Hours
	t := htmlreport.Section{
		Title: "GPU hours",
		Head:  []string{"", "GPU HOURS", "SHARE"},
		Definitions: fmt.Sprintf("Allocated: a pod or job had the GPU. Idle: utilisation below %.3g %% for %s. "+
			"No data: no sample at all, which is neither idle nor free. A MIG instance counts with its share of the compute. "+
			"Stretches are counted under the longest bound that they reach.",
			100*res.IdleBelow, res.IdleFor),
	}
	for _, r := range []struct {
		name string
		h    float64
		show bool
	}{
		{"in all", h.All, true},
		{"no data", h.NoData, h.NoData > 0},
		{"unallocated", h.Free, res.HoldersKnown},
		{"used, and held by no pod", h.UsedUnallocated, h.UsedUnallocated > 0},
		{"allocated", h.Allocated, res.HoldersKnown},
		{"  idle", h.Idle, true},
		{"  in use", h.Busy, true},
		{"  use unknown", h.Unknown, h.Unknown > 0},
	} {
		if r.show {
			t.AddTextRow(r.name, hours(r.h), percent(r.h, h.All))
		}
	}
	for _, s := range res.IdleSpans {
		if s.Spans > 0 {
			t.AddTextRow(
				"  idle, at a stretch of "+s.MinLength+" or more",
				hours(s.Hours),
				percent(s.Hours, h.All),
			)
		}
	}
	return t
}

func (res *Result) namespaceTable() htmlreport.Section {
	t := htmlreport.Section{
		Title:       "Who holds idle GPUs",
		Head:        []string{"NAMESPACE", "ALLOCATED GPU-H", "IDLE GPU-H", "IDLE", "USE UNKNOWN", "LONGEST IDLE"},
		Definitions: "Idle shares are of the time that was measured.",
	}
	for _, n := range res.Namespaces {
		name := cmp.Or(n.Name, "(none)")
		t.AddTextRow(
			name,
			hours(n.Allocated),
			hours(n.Idle),
			percent(n.Idle, n.Allocated-n.Unknown),
			percent(n.Unknown, n.Allocated),
			n.LongestIdle,
		)
	}
	return t
}

func (res *Result) longestTable() htmlreport.Section {
	t := htmlreport.Section{
		Title:       "Longest idle",
		Head:        []string{"POD", "NAMESPACE", "GPUS", "IDLE FOR", "SINCE (UTC)", "MEMORY"},
		Definitions: "Each pod's longest idle period on one GPU, and its peak memory on one GPU.",
	}
	for _, h := range res.LongestIdle {
		mem := "unknown"
		if h.MemoryMiB >= 0 {
			mem = fmt.Sprintf("%.1f GiB", float64(h.MemoryMiB)/1024)
		}
		t.AddTextRow(h.Pod, h.Namespace, strconv.Itoa(h.GPUs), h.IdleFor, h.Since.Format("2006-01-02 15:04"), mem)
	}
	return t
}

func (res *Result) utilisationTable() htmlreport.Section {
	t := htmlreport.Section{
		Title:       "Use while allocated",
		Head:        []string{"", "MEAN", "MEDIAN", "P90", "P95", "P99"},
		Definitions: "Over all samples of allocated GPUs, in whole per cent, rounded up. Memory is a share of the GPU's, where both are known.",
	}
	for _, r := range []struct {
		name string
		q    *Quantiles
	}{{"compute", res.Utilisation}, {"memory", res.Memory}} {
		row := []string{r.name, "unknown", "unknown", "unknown", "unknown", "unknown"}
		if q := r.q; q != nil {
			row = []string{r.name, percent(q.Mean, 1), percent(q.P50, 1), percent(q.P90, 1), percent(q.P95, 1), percent(q.P99, 1)}
		}
		t.AddTextRow(row...)
	}
	return t
}

func (res *Result) modelTable() htmlreport.Section {
	t := htmlreport.Section{
		Title:       "Models",
		Head:        []string{"MODEL", "GPUS", "IN A HOST", "MIG", "WITH PROFILING METRICS"},
		Definitions: "Metrics read: " + strings.Join(res.Metrics, ", ") + ". Profiling metrics are preferred to the coarser GPU_UTIL.",
	}
	for _, m := range res.Models {
		mig := "no"
		if m.MIG {
			mig = "yes"
		}
		t.AddTextRow(m.Name, strconv.Itoa(m.GPUs), strconv.Itoa(m.PerHost), mig, strconv.Itoa(m.Profiled))
	}
	return t
}

// formatDuration formats a duration compactly, such as 2d03h or 30m.
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d > day && d%day > 0:
		return fmt.Sprintf("%dd%02dh", d/day, d%day/time.Hour)
	case d >= day:
		return fmt.Sprintf("%dd", d/day)
	case d > time.Hour && d%time.Hour > 0:
		return fmt.Sprintf("%dh%02dm", d/time.Hour, d%time.Hour/time.Minute)
	case d >= time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d >= time.Minute && d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return d.String()
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
