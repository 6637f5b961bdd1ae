package api

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/tokentotals"
)

func (s *poolAPI) reportRoutes(g group) {
	register(g, op{
		id:          "report",
		route:       "GET /v1/report",
		summary:     "Report allocated GPU time, compared with static allocation for the same tasks",
		description: "Grouped by pool, tenant, team, day (UTC), or tenant and kind of GPU. A tenant sees only its own tasks, and its team's total. The last 25 months are retained.",
	}, s.report)
}

// ReportQuery selects the period and grouping of a report.
type ReportQuery struct {
	From string `query:"from" format:"day" maxLength:"10" example:"2026-11-01" doc:"First day (UTC); default: the earliest with data"`
	To   string `query:"to" format:"day" maxLength:"10" example:"2026-11-30" doc:"Last day, inclusive; default: today"`
	By   string `query:"by" enum:"pool,tenant,day,kind,team" default:"pool" doc:"How rows are grouped"`
}

// dayOr parses a date into days since 1970-01-01, or returns fallback if text is empty. Schema validation has already
// rejected invalid dates.
func dayOr(text string, fallback int) int {
	t, err := time.Parse(time.DateOnly, text)
	if err != nil {
		return fallback
	}
	return accounting.DayOf(work.TimeOf(t))
}

func (s *poolAPI) report(ctx context.Context, in *ReportQuery) (*response[apitype.Report], error) {
	from := dayOr(in.From, 0)
	to := dayOr(in.To, math.MaxInt32)
	if from > to {
		return nil, work.Invalidf("the report would end on %s, before it begins on %s: expected from to be the earlier day",
			in.To, in.From)
	}
	all, now := s.Loop.DailyUsage(from, to)
	today := accounting.DayOf(now)
	r := reportBuilder{
		from:         max(from, today-accounting.RetentionDays+1),
		to:           min(to, today),
		now:          now,
		singleTenant: !callerFrom(ctx).seesAllTenants(),
	}
	for _, p := range all {
		if p, ok := visibleUsage(p, callerFrom(ctx)); ok {
			r.pools = append(r.pools, p)
		}
	}
	out := r.report(in.By)
	if in.By == "team" {
		out.Rows = s.rowsByTeam(callerFrom(ctx), r, all)
	}
	if !r.singleTenant {
		out.Models = s.Models.History.Report(in.From, in.To)
	}
	gpus := s.Loop.GPUCounts()
	out.KeptGPUs, out.ReclaimableGPUs = gpus[engine.GPUKept], gpus[engine.GPUReclaimable]
	out.Incomplete = prunedDaysNote(all, from)
	if !r.singleTenant && (out.Models != nil || s.Loop.Auth().HasTenant(work.ModelsTenant)) {
		p := tokentotals.Period{Since: dayStart(r.from).Std(), Until: dayStart(r.to + 1).Std()}
		out.Incomplete = joinNotes(out.Incomplete, s.otherServersNote("models' GPU hours", p))
	}
	return &response[apitype.Report]{Body: out, Incomplete: out.Incomplete}, nil
}

// prunedDaysNote says that a report begins before the days that are retained, or returns "".
func prunedDaysNote(pools []accounting.PoolUsage, from int) string {
	kept := 0
	for _, p := range pools {
		kept = max(kept, p.KeptFrom)
	}
	if kept == 0 || from >= kept {
		return ""
	}
	return "the history is incomplete: GPU hours before " + formatDay(kept) + " are no longer retained"
}

// visibleUsage filters a pool's usage for a caller. For a tenant, its own usage replaces the pool's totals. It
// returns false if the tenant has no usage in the pool.
func visibleUsage(p accounting.PoolUsage, c caller) (accounting.PoolUsage, bool) {
	if c.seesAllTenants() {
		return p, true
	}
	p.Total = nil
	p.Tenants = slices.DeleteFunc(slices.Clone(p.Tenants), func(t accounting.TenantUsage) bool { return !c.owns(t.Tenant) })
	if len(p.Tenants) == 0 {
		return p, false
	}
	p.Total = p.Tenants[0].Days
	return p, true
}

// reportBuilder builds a report from the pools' daily usage. The report compares the allocated GPU time with a static
// baseline, in which the same tasks hold whole GPUs even while they are suspended.
type reportBuilder struct {
	from, to     int // day numbers, inclusive
	now          work.Time
	pools        []accounting.PoolUsage
	singleTenant bool // pools holds only one tenant's usage
}

func dayStart(day int) work.Time { return work.Time(day) * work.Time(accounting.DayLength) }

// recordedPeriod returns the part of a range of days for which the pools have records.
func (r reportBuilder) recordedPeriod(from, to int, pools ...accounting.PoolUsage) (since, until work.Time) {
	if len(pools) == 0 {
		return r.now, r.now
	}
	since = math.MaxInt64
	for _, p := range pools {
		since = min(since, max(p.Began, dayStart(p.KeptFrom)))
	}
	until = min(dayStart(to+1), r.now)
	return min(max(since, dayStart(from)), until), until
}

func (r reportBuilder) report(by string) apitype.Report {
	since, until := r.recordedPeriod(r.from, r.to, r.pools...)
	r.from = min(max(r.from, accounting.DayOf(since)), r.to)
	out := apitype.Report{
		By:    by,
		Since: since.Std(),
		Until: until.Std(),
		From:  formatDay(r.from),
		To:    formatDay(r.to),
		Rows:  []apitype.ReportRow{},
	}
	var poolTotals [][]accounting.Day
	for _, p := range r.pools {
		poolTotals = append(poolTotals, p.Total)
	}
	out.Total = newReportRow(accounting.Sum(poolTotals...), until.Sub(since), !r.singleTenant)
	switch by {
	case "pool":
		for _, p := range r.pools {
			start, end := r.recordedPeriod(r.from, r.to, p)
			poolRow := newReportRow(accounting.Sum(p.Total), end.Sub(start), !r.singleTenant)
			poolRow.Pool = p.Pool
			out.Rows = append(out.Rows, poolRow)
		}
	case "tenant":
		out.Rows = r.byTenant(out.Rows, func(t accounting.TenantUsage) map[string][]accounting.Day {
			return map[string][]accounting.Day{"": t.Days}
		})
	case "kind":
		out.Rows = r.byTenant(out.Rows, func(t accounting.TenantUsage) map[string][]accounting.Day { return t.Kinds })
	case "day":
		if until > since {
			out.Rows = r.byDay(out.Rows, accounting.DayOf(since), accounting.DayOf(until-1))
		}
	}
	return out
}

// byTenant appends a row for each tenant and each kind into which kindsOf divides its usage.
func (r reportBuilder) byTenant(rows []apitype.ReportRow, kindsOf func(accounting.TenantUsage) map[string][]accounting.Day) []apitype.ReportRow {
	type key struct{ tenant, kind string }
	days := map[key][][]accounting.Day{}
	poolsByTenant := map[string][]accounting.PoolUsage{}
	for _, p := range r.pools {
		for _, t := range p.Tenants {
			poolsByTenant[t.Tenant] = append(poolsByTenant[t.Tenant], p)
			for kind, ofKind := range kindsOf(t) { // map order is irrelevant: the keys are sorted below
				days[key{t.Tenant, kind}] = append(days[key{t.Tenant, kind}], ofKind)
			}
		}
	}
	byName := func(a, b key) int { return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.kind, b.kind)) }
	for _, k := range slices.SortedFunc(maps.Keys(days), byName) {
		start, end := r.recordedPeriod(r.from, r.to, poolsByTenant[k.tenant]...)
		row := newReportRow(accounting.Sum(days[k]...), end.Sub(start), false /* wholePools */)
		row.Tenant, row.Kind = k.tenant, k.kind
		rows = append(rows, row)
	}
	return rows
}

// byDay appends a row for each day, including days without usage.
func (r reportBuilder) byDay(rows []apitype.ReportRow, first, last int) []apitype.ReportRow {
	for day := first; day <= last; day++ {
		var poolDays [][]accounting.Day
		for _, p := range r.pools {
			if i, found := slices.BinarySearchFunc(p.Total, day, func(d accounting.Day, n int) int { return d.Day - n }); found {
				poolDays = append(poolDays, p.Total[i:i+1])
			}
		}
		start, end := r.recordedPeriod(day, day, r.pools...)
		dayRow := newReportRow(accounting.Sum(poolDays...), end.Sub(start), !r.singleTenant)
		dayRow.Day = formatDay(day)
		rows = append(rows, dayRow)
	}
	return rows
}

func formatDay(day int) string { return dayStart(day).Std().Format(time.DateOnly) }

// newReportRow converts usage summed over a period to hours and means. The number of GPUs in use is known only for
// whole pools.
func newReportRow(d accounting.Day, period time.Duration, wholePools bool) apitype.ReportRow {
	// Amounts are in GPU microseconds. The API's Held fields are the actual allocation, and its Static fields the
	// whole-GPU baseline.
	hours := func(amount int64) float64 { return float64(amount) / float64(time.Hour/time.Microsecond) }
	mean := func(amount int64) float64 {
		if period <= 0 {
			return 0
		}
		return hours(amount) / period.Hours()
	}
	out := apitype.ReportRow{
		Hours:         period.Hours(),
		StaticHours:   hours(d.StaticBaseline.Sum()),
		StaticIdle:    hours(d.StaticBaseline[accounting.Idle]),
		StaticUnknown: hours(d.StaticBaseline[accounting.Unknown]),
		HeldHours:     hours(d.Allocated.Sum()),
		HeldIdle:      hours(d.Allocated[accounting.Idle]),
		HeldUnknown:   hours(d.Allocated[accounting.Unknown]),
		StaticPeak:    int(d.PeakStatic),
		StaticMean:    mean(d.StaticBaseline.Sum()),
		Placed:        d.Placed,
		WaitedS:       float64(d.WaitedMs) / 1000,
		Woken:         d.Woken,
		WokenS:        float64(d.WakeWaitMs) / 1000,
		Succeeded:     d.Succeeded,
		Failed:        d.Failed,
		Cancelled:     d.Cancelled,
		Expired:       d.Expired,
		Moves:         d.Moves,
		MoveFailed:    d.MoveFailed,
		Preempted:     d.Preempted,
	}
	out.MeanWaitS = out.WaitedS / float64(max(out.Placed, 1))
	out.HeldIdleShare = apitype.IdleShare(out.HeldIdle, out.HeldHours, out.HeldUnknown)
	if wholePools {
		out.InUsePeak = new(int(d.PeakOccupiedGPUs))
		out.InUseMean = new(mean(d.OccupiedGPUMicros))
	}
	return out
}
