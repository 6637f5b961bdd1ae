package nvidia

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// report describes the machine as a configuration of the NVML mock (testdata/nvml/README.md), with the
// raw answers as comments. It contains no UUID, host name, user name, path or process.
func (d *Driver) report(ctx context.Context, gpus []ProbedGPU) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# NVML %s\n", d.version.NVML)
	if d.version.Driver != "" {
		fmt.Fprintf(&b, "driver %s\n", d.version.Driver)
	}
	fmt.Fprintf(&b, "cuda %d\n", d.version.CUDA)
	if d.wsl {
		b.WriteString("# This is WSL2: use the mock's root-wsl as GPUPOOL_NVIDIA_ROOT.\n")
	}
	if slices.ContainsFunc(gpus, func(g ProbedGPU) bool { return g.Capabilities.NoMIGChangeReason == whyUnprivileged }) {
		b.WriteString("root no\n")
	}
	var boards []string
	for _, g := range gpus {
		fmt.Fprintf(&b, "\n# GPU %d\n", g.Index)
		c := d.cards[g.UUID]
		if c == nil || c.state == nil {
			fmt.Fprintf(&b, "# It does not respond, so its model is a placeholder.\ngpu 1 L40S\nlost %d\n", g.Index)
			continue
		}
		key := strings.Join(strings.Fields(c.Model.Key), "-") + "/reported"
		if !slices.Contains(boards, key) {
			boards = append(boards, key)
			writeBoard(&b, key, c)
		}
		fmt.Fprintf(&b, "gpu 1 %s\n", key)
		writeState(&b, g, c)
		resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpRawQueries, GPU: c.UUID})
		if err != nil {
			b.WriteString("# NVML crashed or hung while its raw answers were read.\n")
		}
		writeRawQueries(&b, c, resp.Queries)
	}
	return b.String()
}

// writeBoard defines a GPU model and its MIG profiles for the mock. units counts MIG memory slices.
func writeBoard(b *strings.Builder, key string, c *card) {
	units := 0
	if c.info.HasMIG {
		units = max(c.Model.MemoryUnits, 1)
	}
	fmt.Fprintf(b, "board %s %s %d %d %s\n", key, cmp.Or(c.info.Arch, "-"), c.info.MemoryMiB, units, cmp.Or(c.Name, "GPU"))
	if c.info.HasMIG && !c.GeometryFromNVML {
		b.WriteString("# NVML listed no placements: these profiles are from gpupool's table, or derived.\n")
	}
	for _, p := range c.Model.Profiles {
		starts := 0 // One bit is set for each valid placement.
		for _, s := range p.Starts {
			starts |= 1 << s
		}
		fmt.Fprintf(b, "profile %s %d %d %s %d %d %d %d %d %#x\n",
			key, profileEnum(c.Model, p), p.ID, p.Name, p.ComputeSlices, p.MemoryUnits, p.MaxPerGPU, p.SMs, p.MemoryMiB, starts)
	}
}

// profileEnums are the NVML_GPU_INSTANCE_PROFILE_* constants of nvml.h, by variant and compute slices.
var profileEnums = map[string]map[int]int{
	"":       {1: 0, 2: 1, 3: 2, 4: 3, 7: 4, 8: 5, 6: 6},
	"me":     {1: 7, 2: 8},
	"gfx":    {1: 10, 2: 11, 4: 12, 3: 17},
	"no_me":  {1: 13, 2: 14},
	"me.all": {1: 15, 2: 16},
}

// profileEnum returns a profile's NVML constant. The one-slice profile with twice the memory, such as 1g.20gb on an
// H100, has its own.
func profileEnum(m gpu.Model, p gpu.Profile) int {
	const doubleMemory = 9 // 1_SLICE_REV2
	if p.Variant == "" &&
		p.ComputeSlices == 1 &&
		slices.ContainsFunc(m.Profiles, func(q gpu.Profile) bool { return q.MemoryUnits < p.MemoryUnits }) {
		return doubleMemory
	}
	return profileEnums[p.Variant][p.ComputeSlices]
}

// writeState writes the lines that reproduce a GPU's NVLink domain, MIG state and health.
func writeState(b *strings.Builder, g ProbedGPU, c *card) {
	state := c.state
	if len(g.Peers) > 0 {
		// A domain is identified by the lowest GPU index in it.
		fmt.Fprintf(b, "nvlink %d %d\n", g.Index, min(g.Index, g.Peers[0]))
	}
	if state.MIG {
		fmt.Fprintf(b, "mig %d on\n", g.Index)
	}
	if state.MIGPending != state.MIG {
		fmt.Fprintf(b, "mig-pending %d\n", g.Index)
	}
	for _, gi := range state.GIs {
		if gi.Profile != protocol.UnknownProfile {
			fmt.Fprintf(b, "instance %d %d %d\n", g.Index, gi.Profile, gi.Start)
		}
	}
	if state.RecoveryAction > 0 {
		fmt.Fprintf(b, "recovery %d %d\n", g.Index, state.RecoveryAction)
	}
	if state.UncorrectedECCErrors > 0 {
		// The format is: ecc GPU CORRECTED UNCORRECTED.
		fmt.Fprintf(b, "ecc %d 0 %d\n", g.Index, state.UncorrectedECCErrors)
	}
	if state.RemapPending || state.RemapFailed {
		bit := map[bool]int{true: 1}
		// The format is: remapped GPU CORRECTED UNCORRECTED PENDING FAILED.
		fmt.Fprintf(b, "remapped %d 0 1 %d %d\n", g.Index, bit[state.RemapPending], bit[state.RemapFailed])
	}
}

// writeRawQueries writes each raw answer as a comment. For each NVML function that failed here but would succeed in the
// mock, it also writes a fail line, "fail FUNCTION ERROR 0 GPU", which makes the mock always return that error.
func writeRawQueries(b *strings.Builder, c *card, answers []protocol.RawQuery) {
	// A function gets no fail line if any call of any of its versions has succeeded.
	skip := map[string]bool{}
	for _, a := range answers {
		call := strings.TrimSuffix(a.Call, "_v2")
		skip[call] = skip[call] || a.Code == 0
		fmt.Fprintf(b, "#   %s(%s) = %s\n", a.Call, a.Arg, strings.TrimSpace(returnName(a.Code)+" "+a.Value))
	}
	for _, a := range answers {
		call := strings.TrimSuffix(a.Call, "_v2")
		if !skip[call] && !causedByMIGMode(a, c.state.MIG) {
			skip[call] = true // Write only one fail line per function.
			fmt.Fprintf(b, "fail %s %s 0 %d\n", call, returnName(a.Code), c.info.Index)
		}
	}
}

// causedByMIGMode reports whether a query failed because of the current MIG mode. Such failures get no fail line: the
// mock simulates them itself, and a fail line would still apply after the mode changes.
func causedByMIGMode(a protocol.RawQuery, mig bool) bool {
	if mig {
		return slices.Contains([]string{"nvmlDeviceGetUtilizationRates", "nvmlDeviceGetRemappedRows", "nvmlDeviceGetP2PStatus"}, a.Call) ||
			a.Code == protocol.NoPermission &&
				(strings.HasPrefix(a.Call, "nvmlDeviceGetMemoryInfo") || a.Call == "nvmlDeviceGetComputeRunningProcesses")
	}
	return strings.HasPrefix(a.Call, "nvmlDeviceGetGpuInstance") && a.Code != protocol.NoPermission
}

func returnName(code int) string {
	names := map[int]string{
		0:                         "SUCCESS",
		protocol.InvalidArgument:  "INVALID_ARGUMENT",
		protocol.NotSupported:     "NOT_SUPPORTED",
		protocol.NoPermission:     "NO_PERMISSION",
		protocol.NotFound:         "NOT_FOUND",
		protocol.FunctionNotFound: "FUNCTION_NOT_FOUND",
		protocol.GPULost:          "GPU_IS_LOST",
		protocol.ResetRequired:    "RESET_REQUIRED",
	}
	return cmp.Or(names[code], fmt.Sprint(code))
}
