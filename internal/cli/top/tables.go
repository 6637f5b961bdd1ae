package top

import (
	"fmt"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// fraction returns part/whole, or 0 if whole is not positive.
func fraction(part, whole float64) float64 {
	if whole <= 0 {
		return 0
	}
	return part / whole
}

// poolTable lists pools. HELD is the number of allocated GPUs, and USE draws it as a bar. The last four columns count
// tasks: PARKED ones are suspended and have lent their GPUs, and WAITING ones are queued.
func poolTable(pools []apitype.Pool, s styles) table {
	mode := func(i int, cell string) string { return s.state(pools[i].Mode, cell) }
	return table{
		columns: []column{
			{title: "POOL"},
			{title: "MODE", paint: mode},
			{title: "USE"},
			{title: "HELD", alignRight: true},
			{title: "FREE", alignRight: true},
			{title: "UNUSABLE", alignRight: true, optional: true},
			{title: "RUNNING", alignRight: true},
			{title: "IDLE", alignRight: true, optional: true},
			{title: "PARKED", alignRight: true, optional: true},
			{title: "WAITING"},
		},
		rows: len(pools),
		row: func(i int) []string {
			p := pools[i]
			return []string{
				p.Name,
				p.Mode,
				barOf(fraction(p.HeldGPUs, float64(p.GPUs)), 12),
				fmt.Sprintf("%s of %d", format.Count(p.HeldGPUs), p.GPUs),
				fmt.Sprint(p.FreeGPUs) + format.KeptSuffix(p.KeptGPUs),
				fmt.Sprint(p.Unusable),
				fmt.Sprint(p.Running),
				fmt.Sprint(p.Idle),
				fmt.Sprint(p.Parked),
				format.OutOf(p.Waiting, p.Capacity),
			}
		},
	}
}

// gpuTable lists GPUs. HELD is the allocated percentage (Milli is in thousandths of a GPU), USE is the measured
// utilization, and HOLDERS names who has the GPU, preceded by its health if that is not ok.
func gpuTable(gpus []apitype.GPU, s styles) table {
	unhealthy := func(i int, cell string) string {
		if gpus[i].Health == "ok" {
			return cell
		}
		return s.state(gpus[i].Health, cell)
	}
	return table{
		columns: []column{
			{title: "GPU", alignRight: true},
			{title: "HOST"},
			{title: "MODEL", optional: true},
			{title: "POOL", optional: true},
			{title: "SLICES"},
			{title: "HELD", alignRight: true},
			{title: "USE", alignRight: true},
			{title: "HOLDERS", paint: unhealthy},
		},
		rows: len(gpus),
		row: func(i int) []string {
			g := gpus[i]
			bar, holders := format.GPUBar(g)
			if g.Health != "ok" {
				health := strings.TrimSuffix(g.Health+": "+g.Why, ": ") // The reason may be empty.
				holders = strings.TrimSpace(health + " " + holders)
			}
			return []string{
				fmt.Sprint(g.GPU),
				g.Host,
				g.Model,
				g.Pool,
				bar,
				fmt.Sprintf("%d%%", g.Milli/10),
				gpuUtilization(g),
				holders,
			}
		},
	}
}

// gpuUtilization sums the measured utilization of a GPU's slices, weighted by their size.
func gpuUtilization(g apitype.GPU) string {
	var sum float64
	known := false
	for _, h := range g.Holders {
		if h.Task == 0 && h.Slice.Use == nil { // It is hidden, and must not count as 0.
			return "-"
		}
		if u := h.Slice.Use; u != nil && u.Compute >= 0 {
			known = true
			sum += u.Compute * float64(h.Slice.Milli) / 1000
		}
	}
	if !known {
		return "-"
	}
	return fmt.Sprintf("%.0f%%", 100*sum)
}

func taskTable(tasks []apitype.Task, sweeps format.Sweeps, o Options, s styles) table {
	names := format.Names(tasks, 32)
	byState := func(i int, cell string) string { return s.state(tasks[i].State, cell) }
	return table{
		columns: []column{
			{title: "TASK"},
			{title: "TENANT"},
			{title: "NAME"},
			{title: "REQUEST"},
			{title: "STATE", paint: byState},
			{title: "AGE", alignRight: true},
			{title: "START", optional: true},
			{title: "POOL", optional: true},
			{title: "WHERE"},
		},
		rows: len(tasks),
		row: func(i int) []string {
			t := tasks[i]
			state := sweeps.State(t)
			if t.Held && state == t.State { // The task is on hold, as after scontrol hold.
				state = "held"
			}
			return []string{
				sweeps.Ref(t),
				t.Tenant,
				names[t.ID],
				t.Request,
				state,
				format.Duration(o.Now().Sub(t.Submitted)),
				format.StartTime(t, o.Now()),
				t.Pool,
				format.Truncate(sweeps.Placement(t), format.ReasonWidth),
			}
		},
	}
}

// tenantTable lists tenants. QUOTA draws the allocated GPUs (HELD) against the quota limit, or against the guaranteed
// quota if there is no limit.
func tenantTable(tenants []apitype.Tenant) table {
	return table{
		columns: []column{
			{title: "TENANT"},
			{title: "QUOTA"},
			{title: "HELD", alignRight: true},
			{title: "LIMIT", alignRight: true},
			{title: "GUARANTEE", alignRight: true},
			{title: "WEIGHT", alignRight: true, optional: true},
			{title: "RUNNING"},
			{title: "WAITING"},
		},
		rows: len(tenants),
		row: func(i int) []string {
			t := tenants[i]
			limit, bar := "none", ""
			if t.LimitGPUs > 0 {
				limit, bar = format.Count(t.LimitGPUs), barOf(fraction(t.HeldGPUs, t.LimitGPUs), 12)
			} else if t.Guarantee > 0 {
				bar = barOf(fraction(t.HeldGPUs, t.Guarantee), 12)
			}
			guarantee := format.Count(t.Guarantee)
			if t.Team != "" {
				guarantee = "team's"
				if t.LimitGPUs == 0 {
					limit = "team's"
				}
			}
			return []string{
				t.Name,
				bar,
				format.Count(t.HeldGPUs),
				limit,
				guarantee,
				format.Count(t.Weight),
				format.OutOf(t.Running, t.MaxRunning),
				format.OutOf(t.Waiting, t.MaxWaiting),
			}
		},
	}
}
