// Package slurm tests Slurm's commands beside a real Slurm, and under the tools that call them.
package slurm

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
