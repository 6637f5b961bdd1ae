package top

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// This file draws the Models tab. An inference engine is awake (serving from GPU memory), asleep (holding little GPU
// memory) or cold (not loaded). The API calls reserved memory "booked".

// modelMemoryRow is a line of the Models tab, which shows the memory ledger (reserved memory by GPU and model). It
// holds either the totals of a worker, the task that runs inference engines on a GPU, or one of its engines.
type modelMemoryRow struct {
	worker apitype.ModelGPU
	label  string               // names the worker's GPUs and host
	engine *apitype.ModelEngine // nil for the totals
}

// modelMemoryRows lists each GPU, followed by its engines that match search, the largest first.
func modelMemoryRows(s Snapshot, search string) (rows []modelMemoryRow) {
	if len(s.ModelGPUs) == 0 {
		return nil
	}
	numbers := make(map[string]int, len(s.GPUs))
	for _, g := range s.GPUs {
		numbers[g.ID] = g.GPU
	}
	for _, w := range format.ByGPU(s.ModelGPUs) {
		label := workerLabel(w, numbers)
		matchesAll := anyContains(search, label)
		engines := slices.DeleteFunc(slices.Clone(w.Engines), func(e apitype.ModelEngine) bool {
			return !matchesAll && !anyContains(search, e.Model, e.State)
		})
		if len(engines) == 0 && !matchesAll {
			continue
		}
		slices.SortStableFunc(engines, func(a, b apitype.ModelEngine) int { return cmp.Compare(b.GPUMiB, a.GPUMiB) })
		rows = append(rows, modelMemoryRow{worker: w, label: label})
		for i := range engines {
			rows = append(rows, modelMemoryRow{worker: w, label: label, engine: &engines[i]})
		}
	}
	return rows
}

// workerLabel names a worker by its GPUs, or by its task if none of them is in numbers, which maps GPU IDs to GPU
// numbers.
func workerLabel(w apitype.ModelGPU, numbers map[string]int) string {
	var known []string
	for _, id := range w.Devices {
		if n, ok := numbers[id]; ok {
			known = append(known, fmt.Sprint(n))
		}
	}
	if len(known) == 0 {
		return fmt.Sprintf("task %d on %s", w.Task, w.Host)
	}
	return fmt.Sprintf("GPU %s on %s", strings.Join(known, ","), w.Host)
}

func modelMemoryTable(rows []modelMemoryRow, s styles) table {
	byState := func(i int, cell string) string {
		switch e := rows[i].engine; {
		case e == nil:
			return cell
		case e.Changes != "": // The engine is changing to the state that Changes names.
			return s.warn.Render(cell)
		case e.State == "awake":
			return s.good.Render(cell)
		}
		return s.dim.Render(cell)
	}
	return table{
		columns: []column{
			{title: "GPU, MODEL"},
			{title: "STATE", paint: byState},
			{title: "GPU GiB", alignRight: true},
			{title: "HOST GiB", alignRight: true, optional: true},
			{title: "NEXT SWITCH"},
		},
		rows: len(rows),
		row: func(i int) []string {
			w, e := rows[i].worker, rows[i].engine
			if e == nil {
				return []string{
					rows[i].label,
					memoryBar(w),
					formatReservedGiB(w.BookedMiB, w.CapacityMiB),
					formatReservedGiB(w.HostBookedMiB, w.HostCapacityMiB),
					"",
				}
			}
			state := e.State
			if e.Changes != "" {
				state += " → " + e.Changes
			}
			return []string{
				"  " + modelLabel(e.Model),
				state,
				formatReservedGiB(e.GPUMiB, 0),
				formatReservedGiB(e.HostMiB, 0),
				switchCost(*e),
			}
		},
	}
}

// modelMemoryHint explains an empty table, or repeats the selected row's switch cost, which may be truncated.
func (m *model) modelMemoryHint() string {
	at := m.cursors[modelsTab].row
	switch {
	case m.snap.modelsErr != nil:
		return m.snap.modelsErr.Error()
	case len(m.snap.ModelGPUs) == 0 && m.fetching:
		return "loading models …"
	case len(m.snap.ModelGPUs) == 0:
		return "no GPU serves models now: gpupool models lists them"
	case at >= len(m.modelMemory):
		return "no model matches: esc clears the search"
	}
	if e := m.modelMemory[at].engine; e != nil && e.SwitchS > 0 {
		return fmt.Sprintf("waking %s takes %s", modelLabel(e.Model), switchCost(*e))
	}
	return ""
}

// modelLabel returns a model's name, or a placeholder if the server withheld it because the caller may not use the
// model.
func modelLabel(name string) string { return cmp.Or(name, "(another tenant's)") }

// switchCost describes how long waking an engine would take (SwitchS, in seconds) and which models it would evict, such
// as "1.2 s, displaces llama". It returns "" if there is no estimate.
func switchCost(e apitype.ModelEngine) string {
	if e.SwitchS <= 0 {
		return ""
	}
	text := fmt.Sprintf("%.1f s", e.SwitchS)
	if e.SwitchS < 0.1 {
		text = "< 0.1 s"
	}
	if len(e.Displaces) > 0 {
		text += ", displaces " + format.List(e.Displaces, ", ", modelLabel)
	}
	return text
}

// formatReservedGiB formats reserved memory and its capacity in GiB. A capacity of 0 is unknown and is omitted.
func formatReservedGiB(reservedMiB, capacityMiB int64) string {
	if capacityMiB <= 0 {
		return fmt.Sprintf("%.1f", float64(reservedMiB)/1024)
	}
	return fmt.Sprintf("%.1f of %.0f", float64(reservedMiB)/1024, float64(capacityMiB)/1024)
}

// memoryBar draws a GPU's memory in three parts: used by awake engines, still held by sleeping engines, and free.
func memoryBar(w apitype.ModelGPU) string {
	const width = 12
	var asleepMiB int64
	for _, e := range w.Engines {
		if e.State == "asleep" && e.Changes == "" {
			asleepMiB += e.GPUMiB
		}
	}
	cells := func(mib int64) int {
		return min(max(int(fraction(float64(mib), float64(w.CapacityMiB))*width+0.5), 0), width)
	}
	booked := cells(w.BookedMiB)
	awake := min(cells(w.BookedMiB-asleepMiB), booked)
	return "[" + strings.Repeat("█", awake) + strings.Repeat("▒", booked-awake) + strings.Repeat("·", width-booked) + "]"
}
