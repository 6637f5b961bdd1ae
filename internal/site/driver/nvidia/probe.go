package nvidia

import (
	"context"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// ProbeResult describes this machine's GPUs as a server would find them, for gpupool doctor.
type ProbeResult struct {
	Driver string // version
	GPUs   []ProbedGPU
	// Report describes the machine without user data, in the configuration format of the NVML mock.
	Report string
}

// ProbedGPU is one GPU of a probe.
type ProbedGPU struct {
	Index, Minor    int // Minor of /dev/nvidiaN; -1 = not known
	Name, UUID      string
	Model           gpu.Model
	HasMIG          bool
	MIG, MIGPending bool   // the current MIG mode, and the mode after the next reset
	Instances       int    // GPU instances that exist
	RecoveryAction  string // NVML's recovery action, such as none or drain_and_reset; empty if not reported
	FabricProblem   string // why it has not joined its NVLink fabric; "" if it has, or has none
	Problem         string // why the GPU could not be queried; the fields below are then empty
	Capabilities    gpu.Capabilities
	Peers           []int  // indices of the other GPUs in its NVLink domain
	OtherPrograms   string // describes the processes for which a server would cordon it

	Unified        bool // its memory is the host's
	HasComputeWork bool // a process other than a graphics program is on it
	HeavilyUsed    bool // it has more load than a desktop causes, perhaps from processes that NVML does not list
}

// A GPU is heavily used beyond these, which are our choice. They allow for a browser and a video player.
const (
	maxQuietMiB     = 4 << 10
	maxQuietCompute = 0.5
)

// Utilization reads high while the driver initialises a GPU with ECC (nvmlDeviceGetUtilizationRates in nvml.h). Without
// persistence mode, the probe itself causes that.
const (
	leastContextMiB = 64 // No CUDA context is smaller, so below it nothing computes.
	settleTime      = 3 * time.Second
	settlePoll      = 250 * time.Millisecond
)

// recoveryActionNames names the values of NVML's field 230, the GPU recovery action.
var recoveryActionNames = []string{"none", "reset", "reboot", "drain_p2p", "drain_and_reset", "recover_imex", "bus_reset", "system_reboot"}

// Probe finds the GPUs and their capabilities as New does, and changes nothing. It may run beside a
// server with the same options.
func Probe(ctx context.Context, o Options) (ProbeResult, error) {
	lib, err := o.newHelper()
	if err != nil {
		return ProbeResult{}, err
	}
	defer lib.close()
	return probe(ctx, o, lib)
}

func probe(ctx context.Context, o Options, lib nvmlClient) (ProbeResult, error) {
	d := newDriver(o, lib)
	// Best effort: without a running server's allocation records, its MIG instances seem to be an administrator's.
	d.parts.records, _ = readRecords(o.Dir)
	var err error
	d.mps, err = openMPS(d.opts.MPS, o.Dir, o.Log)
	if err != nil {
		return ProbeResult{}, err
	}
	if err := d.measureHost(); err != nil {
		return ProbeResult{}, err
	}
	if err := d.discover(ctx); err != nil {
		return ProbeResult{}, err
	}
	p := ProbeResult{Driver: d.version.Driver}
	// Start with a placeholder for each index. The next loop replaces those of the GPUs that were discovered.
	for i := range d.gpuCount {
		p.GPUs = append(p.GPUs, ProbedGPU{Index: i, Minor: -1, Problem: "NVML cannot identify it"})
	}
	settledAt := time.Now().Add(settleTime)
	for _, c := range d.cards {
		g := ProbedGPU{Index: c.info.Index, Minor: c.info.Minor, Name: c.Name, UUID: c.UUID, Model: c.Model, HasMIG: c.info.HasMIG}
		g.Unified = c.info.Unified
		if slices.ContainsFunc(o.Exclude, c.matches) {
			c.disabledReason = "excluded"
		}
		if err := d.readInitialState(ctx, c); err != nil {
			g.Problem = err.Error()
		} else {
			g.HasComputeWork = slices.ContainsFunc(allProcs(c.state), func(p protocol.Process) bool { return !p.Graphics })
			g.HeavilyUsed = d.isHeavilyUsed(ctx, c, settledAt)
		}
		p.GPUs[g.Index] = g
	}
	d.addCapabilities(p.GPUs)
	p.Report = d.report(ctx, p.GPUs)
	return p, nil
}

// isHeavilyUsed believes a high utilization only if it lasts until settledAt.
func (d *Driver) isHeavilyUsed(ctx context.Context, c *card, settledAt time.Time) bool {
	if c.state.UsedMiB > maxQuietMiB {
		return true
	}
	if c.info.MemoryError == "" && c.state.UsedMiB >= 0 && c.state.UsedMiB < leastContextMiB {
		return false
	}
	for ; ; time.Sleep(settlePoll) {
		resp, _ := d.nvml.call(ctx, protocol.Request{Op: protocol.OpUtilization, GPU: c.UUID}) // Without an answer, memory decides.
		isBusy := slices.ContainsFunc(resp.Utilization, func(u protocol.Utilization) bool { return u.Compute > maxQuietCompute })
		if !isBusy || !time.Now().Before(settledAt) {
			return isBusy
		}
	}
}

func (d *Driver) addCapabilities(gpus []ProbedGPU) {
	d.mu.Lock()
	defer d.mu.Unlock()
	domains := d.nvlinkDomains()
	for i := range gpus {
		g := &gpus[i]
		if g.Problem != "" {
			continue
		}
		c := d.cards[g.UUID]
		g.MIG = c.state.MIG
		g.MIGPending = c.state.MIGPending
		g.Instances = len(c.state.GIs)
		g.Capabilities = d.capabilities(c, time.Now())
		g.FabricProblem = c.state.FabricProblem
		g.OtherPrograms = describeProcesses(slices.DeleteFunc(allProcs(c.state), func(p protocol.Process) bool { return startedByUs(p.PID) }))
		if r := c.state.RecoveryAction; r >= 0 && r < len(recoveryActionNames) {
			g.RecoveryAction = recoveryActionNames[r]
		}
		for k, other := range gpus {
			if k != i && domains[g.UUID] != "" && domains[other.UUID] == domains[g.UUID] {
				g.Peers = append(g.Peers, other.Index)
			}
		}
	}
}
