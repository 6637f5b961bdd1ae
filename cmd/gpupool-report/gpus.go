package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
)

// rootVariable is the prefix of /proc and /dev on a mock of a machine.
const rootVariable = "GPUPOOL_NVIDIA_ROOT"

// desktopMiB is left to the programs on a GPU that has a desktop.
const desktopMiB = 4 << 10

// findGPUs asks the driver which GPUs may be used now. If there are none, the result says why.
func (r *run) findGPUs(ctx context.Context) (_ doctor.Result, found bool) {
	probed, err := nvidia.Probe(ctx, nvidia.Options{
		Helper: []string{r.gpupool, "__nvml", ""}, Dir: r.scratch, Root: os.Getenv(rootVariable), Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return r.explainMissingDriver(), false
	}
	r.report.MockConfig = probed.Report
	if r.visible != nil && os.Getenv("CUDA_DEVICE_ORDER") != "PCI_BUS_ID" && isAmbiguous(*r.visible, probed.GPUs) {
		return refusal("CUDA_VISIBLE_DEVICES has numbers, and CUDA may number unlike GPUs differently than nvidia-smi does",
			"CUDA_DEVICE_ORDER=PCI_BUS_ID make report    # if they are those of nvidia-smi; or else give UUIDs"), false
	}
	var reasons []string
	if r.gpus, reasons = chooseGPUs(probed.GPUs, r.visible); r.gpus == nil {
		return refusal("no GPU can be used: "+strings.Join(reasons, "; "),
			"nvidia-smi    # run make report again when a GPU is free, and in CUDA_VISIBLE_DEVICES if that is set"), false
	}
	var excluded []string
	for _, g := range probed.GPUs {
		if g.UUID != "" && !slices.ContainsFunc(r.gpus, func(used nvidia.ProbedGPU) bool { return used.UUID == g.UUID }) {
			excluded = append(excluded, g.UUID)
		}
	}
	if err := r.writeConfig(excluded); err != nil {
		return failure("writing the server's configuration", err), false
	}
	return doctor.Result{}, true
}

// chooseGPUs returns the GPUs to use, the largest first, and why it leaves out the others. One with a desktop is used only
// if no other is free.
func chooseGPUs(all []nvidia.ProbedGPU, visible *string) (chosen []nvidia.ProbedGPU, reasons []string) {
	for _, g := range all {
		why := whyUnusable(g)
		if visible != nil && !isVisible(g, all, *visible) {
			why = "is not in CUDA_VISIBLE_DEVICES as a whole"
		}
		if why == "" {
			chosen = append(chosen, g)
		} else {
			reasons = append(reasons, fmt.Sprintf("GPU %d %s", g.Index, why))
		}
	}
	if slices.ContainsFunc(chosen, func(g nvidia.ProbedGPU) bool { return !hasDesktop(g) }) {
		chosen = slices.DeleteFunc(chosen, hasDesktop)
	}
	slices.SortStableFunc(chosen, func(a, b nvidia.ProbedGPU) int { return cmp.Compare(usableMiB(b), usableMiB(a)) })
	return chosen, reasons
}

// hasDesktop reports whether a usable GPU is cordoned for jobs. Its programs can only be graphics programs.
func hasDesktop(g nvidia.ProbedGPU) bool { return g.OtherPrograms != "" }

func whyUnusable(g nvidia.ProbedGPU) string {
	hasOwnInstances := g.Capabilities.Layout != "" && g.Capabilities.Layout != gpu.NoInstances
	switch {
	case g.Problem != "" || g.FabricProblem != "" || cmp.Or(g.RecoveryAction, "none") != "none":
		return "is unhealthy"
	case g.HasComputeWork || g.HeavilyUsed:
		return "is in use"
	case slices.Contains([]string{"Kepler", "Maxwell", "Pascal", "Volta"}, g.Model.Arch):
		return "is older than a T4, which is the least that vLLM needs"
	case g.MIG && !hasOwnInstances:
		return "is in MIG mode without instances, and using it would change that"
	}
	return ""
}

// isVisible follows CUDA: an entry is a number or the start of a UUID, and the list ends at the first that names no GPU.
// A MIG instance counts as such an entry, because a server cannot be limited to one.
func isVisible(g nvidia.ProbedGPU, all []nvidia.ProbedGPU, list string) bool {
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimSpace(entry)
		named := slices.DeleteFunc(slices.Clone(all), func(other nvidia.ProbedGPU) bool {
			return entry != strconv.Itoa(other.Index) && (!strings.HasPrefix(entry, "GPU-") || !strings.HasPrefix(other.UUID, entry))
		})
		if len(named) != 1 {
			return false
		}
		if named[0].Index == g.Index {
			return !g.MIG || g.Instances == 1 // CUDA would use only its first instance.
		}
	}
	return false
}

// isAmbiguous reports whether the numbers in a list depend on CUDA's default order, which puts the fastest GPU first.
func isAmbiguous(list string, all []nvidia.ProbedGPU) bool {
	entries := strings.Split(list, ",")
	_, err := strconv.ParseUint(strings.TrimSpace(entries[0]), 10, 16)
	return err == nil && len(entries) < len(all) && slices.ContainsFunc(all, func(g nvidia.ProbedGPU) bool { return g.Name != all[0].Name })
}

// usableMiB is the GPU memory that a model can count on.
func usableMiB(g nvidia.ProbedGPU) int64 {
	mib := g.Model.MemoryMiB
	if g.MIG {
		largest, _ := g.Model.WithLimits(g.Capabilities.Limits(g.Model)).Largest() // Without one, the size is 0.
		mib = largest.MemoryMiB
	}
	if hasDesktop(g) {
		mib -= desktopMiB
	}
	return mib
}

func describeGPUs(gpus []nvidia.ProbedGPU) string {
	var indexes []string
	for _, g := range gpus {
		indexes = append(indexes, strconv.Itoa(g.Index))
	}
	return fmt.Sprintf("GPU %s (%s)", strings.Join(indexes, ", "), gpus[0].Name)
}
