package main

import (
	"context"
	"log/slog"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/cli/hostcheck"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
)

// runDoctor implements gpupool doctor with the NVIDIA driver.
func runDoctor(ctx context.Context, o admin.DoctorOptions) (doctor.Report, error) {
	var probeErr error
	report, err := hostcheck.Examine(ctx, o, nvidiaRoot(), func(ctx context.Context) (h doctor.Hardware, _ error) {
		h, probeErr = hardwareProbe(o.Config)(ctx)
		return h, probeErr
	})
	noteFailedProbe(&report, o.Config, probeErr)
	return report, err
}

// noteFailedProbe marks the failures of GPUs as fatal if the server would exit for them. service install then refuses.
func noteFailedProbe(r *doctor.Report, cfg config.Config, probeErr error) {
	if probeErr == nil || cfg.Server.Fake != "" || refuseFake(cfg, probeErr) == nil {
		return
	}
	for i, x := range r.Results {
		if x.Level == doctor.Fail && x.Effect == doctor.BlocksGPUs {
			r.Results[i].Effect = doctor.BlocksStart
			r.Verdict = "gpupool would not start here"
		}
	}
}

// hardwareProbe returns a function that probes the GPUs as a server with that configuration would.
func hardwareProbe(cfg config.Config) func(context.Context) (doctor.Hardware, error) {
	return func(ctx context.Context) (h doctor.Hardware, err error) {
		if !nvidia.Built {
			return h, doctor.ErrNoNVML
		}
		cfg.Server.Fake = "" // Doctor always examines the real GPUs.
		o, err := nvidiaOptions(ctx, cfg, slog.New(slog.DiscardHandler))
		if err != nil {
			return h, err
		}
		p, err := nvidia.Probe(ctx, o)
		if err != nil {
			return h, err
		}
		h = doctor.Hardware{Driver: p.Driver, Source: "NVML", Report: p.Report}
		for _, g := range p.GPUs {
			h.GPUs = append(h.GPUs, doctor.GPU{
				Index:         g.Index,
				Minor:         g.Minor,
				Name:          g.Name,
				UUID:          g.UUID,
				Model:         g.Model.Key,
				MemoryMiB:     g.Model.MemoryMiB,
				MIG:           migState(g.HasMIG, g.MIG),
				MIGPending:    migState(g.HasMIG, g.MIGPending),
				Instances:     g.Instances,
				Recovery:      g.RecoveryAction,
				FabricProblem: g.FabricProblem,
				OtherPrograms: g.OtherPrograms,
				Problem:       g.Problem,
				Capabilities:  g.Capabilities,
				NVLinkPeers:   g.Peers,
				Unified:       g.Unified,
				HeavilyUsed:   g.HeavilyUsed,
			})
		}
		return h, nil
	}
}

// probeNodes returns a node type for each GPU that a server with this configuration would find on this machine.
func probeNodes(ctx context.Context, cfg config.Config) (nodes []apitype.NodeType) {
	add := func(m gpu.Model) {
		nodes = append(nodes, apitype.NodeType{Model: m.Key, Architecture: m.Arch, GPUs: 1, GPUMemoryMiB: m.MemoryMiB})
	}
	switch {
	case cfg.Server.Fake != "":
		hosts, _ := fake.ParseHosts(cfg.Server.Fake) // checkConfig reports the error.
		for _, m := range gpu.Builtin() {
			hasModel := func(h gpu.HostInfo) bool {
				return slices.ContainsFunc(h.GPUs, func(g gpu.GPUInfo) bool { return g.Model == m.Key })
			}
			if slices.ContainsFunc(hosts, hasModel) {
				add(m)
			}
		}
	case nvidia.Built && !cfg.Kubernetes.Serve:
		if o, err := nvidiaOptions(ctx, cfg, slog.New(slog.DiscardHandler)); err == nil {
			found, _ := nvidia.Probe(ctx, o) // A machine without GPUs can still check a file.
			for _, g := range found.GPUs {
				add(g.Model)
			}
		}
	}
	return nodes
}

func migState(supported, enabled bool) string {
	switch {
	case !supported:
		return "none"
	case enabled:
		return "on"
	}
	return "off"
}

// gpusWithoutMIGInstances lists the GPUs in MIG mode that have no instance, or none if NVML does not respond.
func gpusWithoutMIGInstances(ctx context.Context) (gpus []string) {
	h, _ := hardwareProbe(config.Default())(ctx)
	for _, g := range h.GPUs {
		if g.MIG == "on" && g.Instances == 0 {
			gpus = append(gpus, strconv.Itoa(g.Index))
		}
	}
	return gpus
}
