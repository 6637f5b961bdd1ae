package config

import (
	"fmt"
	"path"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Slurm maps names in job scripts from other sites to pools and GPU models.
type Slurm struct {
	Partitions  []apitype.SlurmAlias `yaml:"partitions,omitempty" example:"[{names: [gpu, \"gpu-*\"], pool: default}]" doc:"What --partition selects if it names no pool. The first matching entry applies."`
	GPUTypes    []apitype.SlurmAlias `yaml:"gpu_types,omitempty" example:"[{names: [v100, \"rtx*\"], model: H100}]" doc:"What the TYPE in --gres=gpu:TYPE:N and --gpus* selects."`
	Constraints []apitype.SlurmAlias `yaml:"constraints,omitempty" example:"[{names: [gpu80], model: H100-80GB}]" doc:"What a feature in --constraint selects."`
}

// Check refuses aliases that could never apply.
func (s Slurm) Check(pools []work.Pool) error {
	keys := []string{"partitions", "gpu_types", "constraints"}
	for i, aliases := range [][]apitype.SlurmAlias{s.Partitions, s.GPUTypes, s.Constraints} {
		for k, alias := range aliases {
			if err := checkSlurmAlias(fmt.Sprintf("slurm.%s[%d].", keys[i], k), alias, pools); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkSlurmAlias(keyPrefix string, alias apitype.SlurmAlias, pools []work.Pool) error {
	malformed := func(pattern string) bool {
		_, err := path.Match(pattern, "")
		return err != nil || pattern == ""
	}
	if len(alias.Names) == 0 || slices.ContainsFunc(alias.Names, malformed) {
		return keyErrorf(keyPrefix+"names", "expected names or patterns such as [gpu, \"gpu-*\"], got %q", alias.Names)
	}
	if alias.Pool != "" && !slices.ContainsFunc(pools, func(p work.Pool) bool { return p.Name == alias.Pool }) {
		return keyErrorf(keyPrefix+"pool", "pool %q is not among the pools of this file, such as %s", alias.Pool, pools[0].Name)
	}
	return nil
}

// Site returns the aliases as the API serves them.
func (s Slurm) Site() apitype.SlurmSite {
	return apitype.SlurmSite{Partitions: s.Partitions, GPUTypes: s.GPUTypes, Constraints: s.Constraints}
}
