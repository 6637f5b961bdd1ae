package server

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/metrics"
	"github.com/gpupool/gpupool/internal/server/scaleout"
)

// EngineConfig extracts the engine's configuration.
func EngineConfig(c config.Config) engine.Config {
	cfg := engine.Config{
		AllocTimeout: time.Duration(c.Allocation.Timeout),
		AllocRetries: c.Allocation.Retries,
		MaxSharers:   c.Sharing.TasksPerGPU,
		Topology:     c.Allocation.Topology,
		Grace:        time.Duration(c.Allocation.Grace),
		MaxGrace:     time.Duration(c.Allocation.MaxGrace),
		KeepEnded:    c.Server.KeepEnded,
	}
	for _, m := range gpu.Builtin() {
		cfg.Models = append(cfg.Models, gpu.NewGeometry(m))
	}
	return cfg
}

// scaleOut returns the configured scale-out hook, or nil.
func scaleOut(c config.ScaleOut) loop.ScaleOut {
	if !c.Enabled() {
		return nil
	}
	return scaleout.Hook{Command: c.Command, Webhook: c.Webhook}
}

// metricsOptions extracts the cardinality limits and alert thresholds.
func metricsOptions(c config.Config, version string) metrics.Options {
	return metrics.Options{
		Version:    version,
		MaxTenants: c.Metrics.MaxTenants,
		MaxGPUs:    c.Metrics.MaxGPUs,
		AlertThresholds: map[string]float64{
			"utilisation_below":   float64(c.Alerts.Utilisation),
			"waiting_above":       float64(c.Alerts.QueuedTasks),
			"journal_above":       time.Duration(c.Alerts.JournalLatency).Seconds(),
			"cpu_below":           float64(c.Agent.CPU),
			"memory_below":        float64(c.Agent.Memory) * (1 << 20),
			"overdue_above":       time.Duration(c.Alerts.FreeOverdue).Seconds(),
			"waited_of_ttl_above": float64(c.Alerts.TTLUsed),
			"carves_failed_above": float64(c.Alerts.SliceFailures), // A carve is the creation of a GPU slice.
		},
	}
}
