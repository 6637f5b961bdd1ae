package report

import (
	"context"
	"encoding/csv"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// registerExportFlags adds the hidden flags of gpupool report that are kept for compatibility with the first release.
func (r *reportFlags) registerExportFlags(f *pflag.FlagSet) {
	f.IntVar(&r.days, "days", 30, "the same as --since Nd")
	f.StringVar(&r.From, "from", "", "the same as --since DAY")
	f.StringVar(&r.To, "to", "", "the same as --until")
	f.Float64Var(&r.migrationCost, "migration-cost", 0, "one-time cost of migrating to gpupool, to show the payback period")
	f.StringVar(&r.file, "file", "", "write to this file; .csv and .html choose the format")
	cmdenv.HideFlags(f, "days", "from", "to", "migration-cost", "file")
}

// readExportFlags validates the compatibility flags and the output format, and translates --days or --from into
// --since.
func (r *reportFlags) readExportFlags(a *app, f *pflag.FlagSet) error {
	if ext := filepath.Ext(r.file); (ext == ".csv" || ext == ".html") && !f.Changed("output") && !f.Changed("json") {
		a.Flags.Output = ext[1:]
	}
	switch {
	case f.Changed("days") && (f.Changed("from") || f.Changed("to")):
		return cmdenv.Usagef("give either --days or --from and --to, not both")
	case f.Changed("since") && (f.Changed("days") || f.Changed("from")):
		return cmdenv.Usagef("give only one of --since, --days and --from")
	case !(r.migrationCost >= 0) || math.IsInf(r.migrationCost, 0): // The negated form also rejects NaN.
		return cmdenv.Usagef("--migration-cost must be an amount of money of 0 or more")
	case f.Changed("migration-cost") && r.price == 0:
		return cmdenv.Usagef("a migration cost is compared with money saved: give --price, the cost of a GPU hour")
	case f.Changed("days"):
		r.since = fmt.Sprintf("%dd", r.days)
	case f.Changed("from") || f.Changed("to") && !f.Changed("since"):
		r.since = r.From // if empty, the server counts back from --to
	}
	return a.CheckOutput("csv", "html")
}

// writeSavings writes a report in the chosen output format.
func (a *app) writeSavings(ctx context.Context, w io.Writer, api *client.Client, s *savings) error {
	switch a.Flags.Output {
	case "csv":
		return savingsCSV(w, s)
	case "html":
		daily, err := api.Report(ctx, client.ReportQuery{From: s.From, To: s.To, By: "day"})
		if err != nil {
			return err
		}
		return savingsPage(s, daily.Rows).Write(w)
	}
	env := *a.Env
	env.Out = w
	return env.Print(s, func(w io.Writer, wide bool) { savingsTable(w, s, wide) })
}

// savingsCSV writes a line for each row and one for the total. The header names the units.
// "Static" figures are what whole, exclusive GPUs would have needed, and "held" figures are what was actually
// allocated. "Unknown" hours have no utilisation samples.
func savingsCSV(w io.Writer, s *savings) error {
	head := append(strings.Fields(s.keyColumns()), "clock_hours", "static_gpu_hours", "static_idle_gpu_hours", "static_unknown_gpu_hours", "held_gpu_hours", "held_idle_gpu_hours", "held_unknown_gpu_hours",
		"static_gpus_peak", "static_gpus_mean", "in_use_gpus_peak", "in_use_gpus_mean", "placed_tasks", "waited_seconds", "woken_tasks", "woken_waited_seconds",
		"succeeded_tasks", "failed_tasks", "cancelled_tasks", "expired_tasks", "moves", "failed_moves", "preemptions")
	if s.Saved != nil {
		head = append(head, "saved_"+s.Saved.Currency)
	}
	lines := [][]string{head}
	for _, x := range s.rowsWithTotal() {
		var peak, mean any = "", ""
		if x.InUsePeak != nil && x.InUseMean != nil {
			peak, mean = *x.InUsePeak, *x.InUseMean
		}
		figures := []any{x.Hours, x.StaticHours, x.StaticIdle, x.StaticUnknown, x.HeldHours, x.HeldIdle, x.HeldUnknown,
			x.StaticPeak, x.StaticMean, peak, mean, x.Placed, x.WaitedS, x.Woken, x.WokenS,
			x.Succeeded, x.Failed, x.Cancelled, x.Expired, x.Moves, x.MoveFailed, x.Preempted}
		if s.Saved != nil {
			figures = append(figures, (x.StaticHours-x.HeldHours)*s.Saved.Price)
		}
		line := s.keyOf(x)
		for _, figure := range figures {
			if f, ok := figure.(float64); ok {
				figure = strconv.FormatFloat(math.Round(f*1e6)/1e6, 'f', -1, 64)
			}
			line = append(line, fmt.Sprint(figure))
		}
		lines = append(lines, line)
	}
	return csv.NewWriter(w).WriteAll(lines)
}

// savingsPage builds the HTML report: the table, and daily plots that compare static with pooled allocation.
func savingsPage(s *savings, days []apitype.ReportRow) htmlreport.Page {
	page := htmlreport.Page{Title: "What pooling saved", Intro: append(s.modelSummaryLines(), s.summaryLines()...)}
	if s.empty() {
		return page
	}
	const wide = false
	table := htmlreport.Section{Head: s.head(wide)}
	for _, x := range s.rowsWithTotal() {
		table.AddTextRow(s.cells(x, wide)...)
	}
	page.Sections = []htmlreport.Section{
		table,
		dailySection("GPUs, daily mean", "GPUs", days, func(x apitype.ReportRow) [2]float64 {
			return [2]float64{x.StaticMean, x.HeldHours / x.Hours}
		}),
		dailySection("GPUs, daily peak", "GPUs", days, func(x apitype.ReportRow) [2]float64 {
			if x.InUsePeak == nil {
				return [2]float64{float64(x.StaticPeak), math.NaN()}
			}
			return [2]float64{float64(x.StaticPeak), float64(*x.InUsePeak)}
		}),
		dailySection("Idle fraction of measured time", "%", days, func(x apitype.ReportRow) [2]float64 {
			return [2]float64{100 * x.StaticIdle / (x.StaticHours - x.StaticUnknown), 100 * x.HeldIdle / (x.HeldHours - x.HeldUnknown)}
		}),
	}
	return page
}

// dailySection plots a static and a pooled value for each day. It skips values that are not finite.
func dailySection(title, unit string, days []apitype.ReportRow, values func(apitype.ReportRow) [2]float64) htmlreport.Section {
	p := &htmlreport.Plot{X: "day (UTC)", Y: unit, Scale: htmlreport.UnixTime}
	for i, name := range []string{"static", "pooled"} {
		curve := htmlreport.Curve{Name: name}
		for _, x := range days {
			day, err := time.Parse(time.DateOnly, x.Day)
			if y := values(x)[i]; err == nil && !math.IsNaN(y) && !math.IsInf(y, 0) {
				// Two points draw the value as a level line across its day.
				curve.Points = append(curve.Points, htmlreport.Point{X: float64(day.Unix()), Y: y},
					htmlreport.Point{X: float64(day.AddDate(0, 0, 1).Unix()), Y: y})
			}
		}
		if len(curve.Points) > 0 {
			p.Curves = append(p.Curves, curve)
		}
	}
	if len(p.Curves) == 0 {
		return htmlreport.Section{Title: title, Definitions: "Nothing was measured."}
	}
	return htmlreport.Section{Title: title, Plot: p}
}
