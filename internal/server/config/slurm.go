package config

import (
	"maps"
	"path"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
)

// Slurm maps names in job scripts from other sites to pools and GPU models.
type Slurm struct {
	Partitions  []apitype.SlurmAlias `yaml:"partitions,omitempty" example:"[{names: [gpu, \"gpu-*\"], pool: default}]" doc:"What --partition selects if it names no pool. The first matching entry applies."`
	GPUTypes    []apitype.SlurmAlias `yaml:"gpu_types,omitempty" example:"[{names: [v100, \"rtx*\"], model: H100}]" doc:"What the TYPE in --gres=gpu:TYPE:N and --gpus* selects."`
	Constraints []apitype.SlurmAlias `yaml:"constraints,omitempty" example:"[{names: [gpu80], model: H100-80GB}]" doc:"What a feature in --constraint selects."`
}

// checkSlurmAlias refuses an alias that could never apply.
func checkSlurmAlias(keyPrefix string, alias apitype.SlurmAlias, pools map[string]bool) error {
	malformed := func(pattern string) bool {
		_, err := path.Match(pattern, "")
		return err != nil || pattern == ""
	}
	if len(alias.Names) == 0 || slices.ContainsFunc(alias.Names, malformed) {
		return keyErrorf(keyPrefix+"names", "expected names or patterns such as [gpu, \"gpu-*\"], got %q", alias.Names)
	}
	if alias.Pool != "" && !pools[alias.Pool] {
		return keyErrorf(keyPrefix+"pool", "pool %q is not among the pools of this file, such as %s", alias.Pool, slices.Sorted(maps.Keys(pools))[0])
	}
	return nil
}

// Site returns the aliases as the API serves them.
func (s Slurm) Site() apitype.SlurmSite {
	return apitype.SlurmSite{Partitions: s.Partitions, GPUTypes: s.GPUTypes, Constraints: s.Constraints}
}
