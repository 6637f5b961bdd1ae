package config

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// zeroLimits warns of the limits of each tenant or team that are written as 0, which looks strict and limits nothing.
func zeroLimits(root *input.Node, holder string) (warnings []string) {
	for _, item := range lookup(root, holder+"s").Items {
		for _, key := range []string{"limit_gpus", "limit_cpus", "limit_memory", "max_running", "max_waiting"} {
			number := strings.TrimRight(lookup(item, key).Text, " BKMGTibkmgt")
			if x, err := input.ParseNumber(number); err == nil && x == 0 {
				warnings = append(warnings, fmt.Sprintf("%s %s has %s: 0, which means no limit. To forbid GPUs, write limit_models: {%q: 0}",
					holder, nameOf(item), key, work.AnyModel))
			}
		}
	}
	return warnings
}

// tenantPatterns warns of patterns in lists of tenants, which are compared as plain names.
func (c Config) tenantPatterns() (warnings []string) {
	check := func(key string, names []string) {
		for _, name := range names {
			if strings.ContainsAny(name, "*?[") {
				warnings = append(warnings, fmt.Sprintf("%s has %q, which matches no tenant: patterns are not supported, so list each name", key, name))
			} else if work.IsGroup(name) {
				warnings = append(warnings, fmt.Sprintf("%s has %q, which matches no tenant: only time_limits and tenants take groups, so list each name", key, name))
			}
		}
	}
	check("queue.high_priority.tenants", c.Queue.HighPriority.Tenants)
	check("kubernetes.run_tenants", c.Kubernetes.RunTenants)
	check("elastic.exempt", c.Elastic.Exempt)
	for _, p := range c.Pools {
		for _, limit := range p.TimeLimits {
			check("a time limit of pool "+p.Name, slices.DeleteFunc(slices.Clone(limit.Tenants), work.IsGroup))
		}
	}
	for _, m := range c.Models {
		if !m.IsOpen() {
			check("tenants of model "+m.Name, m.Tenants)
		}
	}
	return slices.Compact(warnings)
}
