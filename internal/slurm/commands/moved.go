package commands

import (
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// OutsideJob has moved to package job.
func OutsideJob(env []string) []string { return job.OutsideJob(env) }
