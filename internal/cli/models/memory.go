package models

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func formatGiB(mib int64) string { return fmt.Sprintf("%.1fGiB", float64(mib)/1024) }

// memoryColumn formats the GPU memory that is reserved for a model's engines.
func memoryColumn(m apitype.Model, gpus []apitype.ModelGPU) string {
	if m.Base != "" { // A LoRA adapter lives in its base model's engines.
		return "in " + m.Base
	}
	if m.Remote {
		return "remote"
	}
	sum := int64(0)
	for _, g := range gpus {
		for _, e := range g.Engines {
			if e.Model == m.ID {
				// GPUMiB is per GPU. e.Devices is the number of GPUs that the engine spans. If it is 0, the engine
				// spans all GPUs of its worker, which g.Devices lists.
				sum += e.GPUMiB * int64(cmp.Or(e.Devices, len(g.Devices), 1))
			}
		}
	}
	if sum == 0 {
		return "–"
	}
	return formatGiB(sum)
}

// cacheColumn formats a model's KV cache usage and prefix cache hit rate.
func cacheColumn(m apitype.Model) string {
	if m.Cache == nil {
		return "–"
	}
	return fmt.Sprintf("%.0f%% used, %.0f%% hits", 100*m.Cache.KVUse, 100*m.Cache.PrefixHits)
}

// switchColumn describes the fastest way to wake a model (move its weights back to a GPU): the time it takes, and the
// models that must be swapped out.
func switchColumn(m apitype.Model, gpus []apitype.ModelGPU) string {
	var best *apitype.ModelEngine
	for _, g := range gpus {
		for i, e := range g.Engines {
			// SwitchS is the expected seconds until a sleeping engine could serve. It is 0 for other engines.
			if e.Model == cmp.Or(m.Base, m.ID) && e.SwitchS > 0 && (best == nil || e.SwitchS < best.SwitchS) {
				best = &g.Engines[i]
			}
		}
	}
	switch {
	case best == nil || m.State == "awake":
		return "–"
	case len(best.Displaces) == 0:
		return fmt.Sprintf("%.1fs", best.SwitchS)
	}
	return fmt.Sprintf("%.1fs, displaces %s", best.SwitchS, format.AbbreviateNames(best.Displaces))
}

// showGPUMemory prints each GPU's memory by model and state.
// TASK is the worker task that holds the GPU. The memory columns show the memory that is reserved for engines
// (BookedMiB, which is unrelated to bookings of GPUs) and the capacity.
func showGPUMemory(w io.Writer, width int, gpus []apitype.ModelGPU) {
	var rows [][]string
	for _, g := range format.ByGPU(gpus) {
		engines := map[string][]string{}
		for _, e := range g.Engines {
			state := e.State
			name := cmp.Or(e.Model, "(private)") // The server omits names that the caller may not see.
			if e.Changes != "" {                 // The engine is moving to this state.
				state = "changing"
				name += " → " + e.Changes
			}
			engines[state] = append(engines[state], name+" "+formatGiB(e.GPUMiB))
		}
		list := func(state string) string { return cmp.Or(strings.Join(engines[state], ", "), "–") }
		rows = append(rows, []string{fmt.Sprint(g.Task), g.Host, strings.Join(g.Devices, ","), formatGiB(g.BookedMiB) + "/" + formatGiB(g.CapacityMiB),
			formatGiB(g.HostBookedMiB) + "/" + formatGiB(g.HostCapacityMiB), list("awake"), list("changing"), list("asleep")})
	}
	if len(rows) > 0 {
		fmt.Fprintln(w)
		format.FitTable(w, width, []string{"TASK", "HOST", "GPU", "GPU MEMORY", "HOST MEMORY", "AWAKE", "CHANGING", "ASLEEP"},
			rows, "GPU", "HOST", "CHANGING")
	}
}

// fitLines describes whether a model fits, and which models can share its GPU.
func fitLines(fit *apitype.ModelFit) []string {
	if fit == nil {
		return nil
	}
	lines := []string{fit.Summary}
	if len(fit.Beside) > 0 {
		names := format.AbbreviateNames(fit.Beside)
		if len(fit.Beside) > 1 { // Each fits beside it, but they may not all fit together.
			names = "each of " + names
		}
		lines = append(lines, "It can be awake beside "+names+".")
	}
	if len(fit.NotBeside) > 0 {
		lines = append(lines, "It must swap with, or use another GPU than, "+format.AbbreviateNames(fit.NotBeside)+".")
	}
	if fit.ContextAdvice != "" {
		lines = append(lines, strings.Split(fit.ContextAdvice, "\n")...)
	}
	if len(fit.Family) > 0 {
		lines = append(lines, "It shares warm engines with "+format.AbbreviateNames(fit.Family)+" by reloading weights.")
	}
	return lines
}
