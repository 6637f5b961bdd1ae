// Package report implements gpupool report. It prints the savings of pooling as a table, JSON or CSV.
package report

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// app holds the commands of this package.
type app struct{ *cmdenv.Env }

// Commands returns gpupool report.
func Commands(env *cmdenv.Env) []*cobra.Command { return []*cobra.Command{(&app{env}).reportCmd()} }

type reportFlags struct {
	client.ReportQuery
	since    string
	price    float64
	currency string
}

// savings is the server's report with its monetary value.
type savings struct {
	apitype.Report
	Saved *moneySaved `json:"saved,omitempty"` // nil without --price
}

// moneySaved is the value of the extra GPU hours that static allocation would have needed.
type moneySaved struct {
	Price     float64  `json:"price_per_gpu_hour"`
	Currency  string   `json:"currency"`
	Money     float64  `json:"money"`
	EmptyGPUs *float64 `json:"money_empty_gpu"` // counting only completely empty GPUs; nil if unknown
	PerMonth  float64  `json:"money_per_month"`
}

var groupings = []string{"pool", "tenant", "day", "kind", "team"}

func (a *app) reportCmd() *cobra.Command {
	var r reportFlags
	c := &cobra.Command{
		Use:   "report",
		Short: "Report savings: GPU hours, peak GPUs, idle time and cost",
		Args:  cobra.NoArgs,
		Long: `Compares the GPU time that was allocated with what static allocation would have needed for the same
tasks: whole GPUs for a task's entire run, even while idle or parked. Time without utilisation
samples is shown as unknown and is left out of the idle percentages.

Models are compared with dedicated GPUs and static packing, beside their share of good requests.

Days are in UTC, and the last 25 months are kept. docs/savings.md defines every figure and says
what is not counted. The web UI plots them under Usage.`,
		Example: `  gpupool report
  gpupool report --since 7d --by tenant
  gpupool report --by kind -o csv
  gpupool report --since 2026-11-01 --until 2026-11-30 --price 2.50`,
		PersistentPreRunE: func(*cobra.Command, []string) error { // overrides the root command's check, which rejects csv
			if err := a.CheckOutput("csv"); err != nil {
				return err
			}
			return r.check()
		},
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			ctx, warn := a.WarnIfIncomplete(ctx)
			defer warn()
			response, err := api.Report(ctx, r.ReportQuery)
			if err != nil {
				return err
			}
			s := &savings{Report: response, Saved: r.priceSavings(response.Total)}
			if a.Flags.Output == "csv" {
				return savingsCSV(a.Out, s)
			}
			return a.Print(s, func(w io.Writer, wide bool) { savingsTable(w, s, wide) })
		}),
	}
	f := c.Flags()
	f.StringVar(&r.since, "since", "30d", "first day, such as 2026-11-01, or a number of days including today")
	f.StringVar(&r.To, "until", "", "last day, inclusive (default today)")
	f.StringVar(&r.By, "by", "pool", "group rows by pool, tenant, team, day, or kind (of GPU, for each tenant)")
	f.Float64Var(&r.price, "price", 0, "price per GPU hour; 0 omits costs")
	f.StringVar(&r.currency, "currency", "USD", "currency label for --price")
	cmdenv.CompleteFlagValues(c, "by", groupings...)
	return c
}

// check validates the flags and converts --since to a date.
func (r *reportFlags) check() error {
	switch {
	case !slices.Contains(groupings, r.By):
		return cmdenv.Usagef("unknown grouping --by %q: use %s", r.By, strings.Join(groupings, ", "))
	case !(r.price >= 0) || math.IsInf(r.price, 0): // The negated form also rejects NaN.
		return cmdenv.Usagef("--price must be 0 or more")
	}
	text, isDays := strings.CutSuffix(r.since, "d")
	days, daysErr := strconv.Atoi(text)
	_, dateErr := time.Parse(time.DateOnly, r.since)
	switch {
	case isDays && daysErr == nil && days >= 1 && days <= 3650:
		r.From = time.Now().UTC().AddDate(0, 0, 1-days).Format(time.DateOnly)
	case dateErr == nil || r.since == "":
		r.From = r.since
	default:
		return cmdenv.Usagef("invalid --since %s: expected 1d to 3650d, or a date such as 2026-11-01", r.since)
	}
	return nil
}

// monthHours is a twelfth of a year of 365.25 days.
const monthHours = 365.25 * 24 / 12

// priceSavings prices the GPU hours that were saved. It returns nil without a price.
// The saving is the hours of static allocation (StaticHours) minus the hours actually allocated (HeldHours).
func (r *reportFlags) priceSavings(x apitype.ReportRow) *moneySaved {
	if r.price == 0 {
		return nil
	}
	m := &moneySaved{Price: r.price, Currency: r.currency, Money: (x.StaticHours - x.HeldHours) * r.price}
	if x.InUseMean != nil {
		m.EmptyGPUs = new((x.StaticHours - *x.InUseMean*x.Hours) * r.price)
	}
	if x.Hours > 0 {
		m.PerMonth = m.Money / x.Hours * monthHours
	}
	return m
}

// empty reports whether no GPU was allocated in the period.
func (s *savings) empty() bool { return s.Total.StaticHours == 0 && s.Total.HeldHours == 0 }

// savingsTable writes a row for each group, the total and a summary.
func savingsTable(w io.Writer, s *savings, wide bool) {
	for _, line := range s.modelSummaryLines() {
		fmt.Fprintln(w, line)
	}
	if s.KeptGPUs > 0 {
		fmt.Fprintf(w, "Kept now: %d empty GPU(s); gpupool gpus says for what.\n", s.KeptGPUs)
	}
	if s.ReclaimableGPUs > 0 {
		fmt.Fprintf(w, "Reclaimable now: %d GPU(s) that keep models warm until a task wants them.\n", s.ReclaimableGPUs)
	}
	if s.empty() && s.By == "team" && len(s.Rows) > 0 {
		fmt.Fprintln(w, "None of your own tasks had a GPU in this period.")
	} else {
		fmt.Fprintln(w, s.summaryLines()[0]) // The headline goes above the table, and the other lines below it.
	}
	if s.empty() && (s.By != "team" || len(s.Rows) == 0) {
		return
	}
	var rows [][]string
	for _, x := range s.rowsWithTotal() {
		rows = append(rows, s.cells(x, wide))
	}
	fmt.Fprintln(w)
	format.Table(w, s.head(wide), rows)
	fmt.Fprintln(w)
	for _, line := range s.summaryLines()[1:] {
		fmt.Fprintln(w, line)
	}
}

// rowsWithTotal returns the rows and the total.
func (s *savings) rowsWithTotal() []apitype.ReportRow { return append(slices.Clone(s.Rows), s.Total) }

// head returns the table's column titles.
//
//	STATIC GPU-H  GPU hours that whole, exclusive GPUs would have needed
//	HELD GPU-H    GPU hours actually allocated; a slice counts by its share of compute
//	STATIC GPUS   GPUs that whole, exclusive allocation would have needed at one time
//	GPUS IN USE   GPUs with any allocation
//	FEWER         STATIC GPUS minus GPUS IN USE
//	IDLE STATIC   idle share of the measured part of STATIC GPU-H
//	IDLE HELD     idle share of the measured part of HELD GPU-H
//	UNKNOWN       share of the static hours that has no utilisation samples
//	WOKEN         parked (suspended) tasks that got GPUs again
//	MOVES         parks, resizes and restarts of running tasks
func (s *savings) head(wide bool) []string {
	head := append(strings.Fields(strings.ToUpper(s.keyColumns())),
		"STATIC GPU-H", "HELD GPU-H", "SAVING", "STATIC GPUS", "GPUS IN USE", "FEWER", "IDLE STATIC", "IDLE HELD", "UNKNOWN")
	if s.Saved != nil {
		head = append(head, "SAVED "+s.Saved.Currency)
	}
	if wide {
		head = append(head, "PLACED", "MEAN WAIT", "WOKEN", "MEAN WAIT", "SUCCEEDED", "FAILED", "CANCELLED",
			"EXPIRED", "MOVES", "FAILED MOVES", "PREEMPTED")
	}
	return head
}

// keyColumns names the columns that tell the rows apart.
func (s *savings) keyColumns() string {
	switch s.By {
	case "kind":
		return "tenant kind"
	case "team":
		return "team tenant"
	}
	return s.By
}

// keyOf returns a row's cells for keyColumns.
func (s *savings) keyOf(x apitype.ReportRow) []string {
	if s.By == "team" && x.Team+x.Tenant != "" {
		return []string{x.Team, cmp.Or(x.Tenant, "TOTAL")}
	}
	key := []string{cmp.Or(x.Pool, x.Tenant, x.Day, "TOTAL")}
	if s.By == "kind" || s.By == "team" {
		key = append(key, x.Kind)
	}
	return key
}

// cells formats a row. GPU counts are the peak and the mean.
func (s *savings) cells(x apitype.ReportRow, wide bool) []string {
	peakAndMean := func(peak int, mean float64) string { return fmt.Sprintf("%d, %.1f", peak, mean) }
	inUse, fewer := "", ""
	if x.InUsePeak != nil && x.InUseMean != nil {
		inUse = peakAndMean(*x.InUsePeak, *x.InUseMean)
		fewer = peakAndMean(x.StaticPeak-*x.InUsePeak, x.StaticMean-*x.InUseMean)
	}
	out := append(s.keyOf(x), gpuHours(x.StaticHours), gpuHours(x.HeldHours), percent(x.StaticHours-x.HeldHours, x.StaticHours),
		peakAndMean(x.StaticPeak, x.StaticMean), inUse, fewer, idleShare(x.StaticIdle, x.StaticHours, x.StaticUnknown), idleShare(x.HeldIdle, x.HeldHours, x.HeldUnknown),
		percent(x.StaticUnknown, x.StaticHours))
	if s.Saved != nil {
		out = append(out, fmt.Sprintf("%.2f", (x.StaticHours-x.HeldHours)*s.Saved.Price))
	}
	if wide {
		out = append(out, fmt.Sprint(x.Placed), meanWait(x.WaitedS, x.Placed), fmt.Sprint(x.Woken), meanWait(x.WokenS, x.Woken),
			fmt.Sprint(x.Succeeded), fmt.Sprint(x.Failed), fmt.Sprint(x.Cancelled), fmt.Sprint(x.Expired),
			fmt.Sprint(x.Moves), fmt.Sprint(x.MoveFailed), fmt.Sprint(x.Preempted))
	}
	return out
}

// gpuHours formats small values with more decimals.
func gpuHours(h float64) string {
	digits := 1
	switch {
	case h == 0:
		digits = 0
	case h < 1:
		digits = 4
	case h < 100:
		digits = 2
	}
	return strconv.FormatFloat(h, 'f', digits, 64)
}

func percent(x, total float64) string {
	if total == 0 {
		return ""
	}
	return fmt.Sprintf("%.1f %%", 100*x/total)
}

// idleShare is the idle percentage of the measured time, or unknown if none was measured.
func idleShare(idle, all, unknown float64) string {
	switch share := apitype.IdleShare(idle, all, unknown); {
	case all == 0:
		return ""
	case share == nil:
		return "unknown"
	default:
		return percent(*share, 1)
	}
}

func meanWait(sum float64, n int) string {
	if n == 0 {
		return ""
	}
	return work.Seconds(sum / float64(n)).Round(time.Second).String()
}

// summaryLines summarises the report in at least one sentence.
func (s *savings) summaryLines() []string {
	t := s.Total
	when := fmt.Sprintf("%s to %s UTC", s.Since.UTC().Format("2006-01-02 15:04"), s.Until.UTC().Format("2006-01-02 15:04"))
	if s.empty() && s.Incomplete != "" {
		return []string{"No allocation of a GPU is on record for this period, but the record is incomplete."}
	}
	if s.empty() {
		return []string{"No GPU was allocated from " + when + ": there is nothing to compare yet. Accounting starts with the first task that gets a GPU."}
	}
	out := []string{fmt.Sprintf("From %s (%s): static allocation would have used %s GPU hours for the same tasks, gpupool used %s: %s saved.",
		when, format.Duration(s.Until.Sub(s.Since)), gpuHours(t.StaticHours), gpuHours(t.HeldHours),
		cmp.Or(percent(t.StaticHours-t.HeldHours, t.StaticHours), "nothing"))}
	out = append(out, "GPU counts are peak, mean. Idle percentages are of the measured time.")
	if t.InUsePeak != nil && t.InUseMean != nil {
		out = append(out, fmt.Sprintf("Static allocation would have needed a peak of %d GPUs (mean %.1f); the actual peak was %d (mean %.1f).",
			t.StaticPeak, t.StaticMean, *t.InUsePeak, *t.InUseMean))
	}
	if m := s.Saved; m != nil {
		out = append(out, fmt.Sprintf("At %.2f %s per GPU hour, %.2f %s were saved.", m.Price, m.Currency, m.Money, m.Currency))
	}
	return out
}

// modelSummaryLines summarises the models' part of the report, if it has one.
func (s *savings) modelSummaryLines() []string {
	m := s.Models
	if m == nil {
		return nil
	}
	spent, kept := m.HeldHours+m.KeptHours, ""
	if m.KeptHours > 0 {
		kept = fmt.Sprintf(" Their floor kept %s more from other tasks, which are not counted as saved.", gpuHours(m.KeptHours))
	}
	compareWith := func(name string, hours float64) string {
		saving := "nothing"
		if hours > spent {
			saving = percent(hours-spent, hours)
			if s.Saved != nil {
				saving += fmt.Sprintf(" (%.2f %s)", (hours-spent)*s.Saved.Price, s.Saved.Currency)
			}
		}
		return fmt.Sprintf("%s would have held %s: %s saved.", name, gpuHours(hours), saving)
	}
	return slices.Concat([]string{
		// Judged counts the requests that were checked against the SLOs, and Good those that met them.
		fmt.Sprintf("Models held %s GPU hours. Good requests: %s of %d streamed or failed.",
			gpuHours(m.HeldHours), cmp.Or(percent(float64(m.Good), float64(m.Judged)), "none"), m.Judged),
		fmt.Sprintf("The models needed %s GPU hours for their SLOs (an estimate).%s", gpuHours(m.NeededHours), kept),
		compareWith("Dedicated GPUs", m.DedicatedHours), compareWith("Static packing", m.StaticHours),
	}, remoteLines(m.WentOut), []string{"", "Tasks, among which the models' workers count the same on both sides:"})
}
