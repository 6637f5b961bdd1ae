package hosttest

import (
	"os"
	"path/filepath"
	"testing"
)

// Slurm returns the directory where Debian's Slurm packages are unpacked. Running them takes root and
// namespaces.
func Slurm(t testing.TB) string {
	t.Helper()
	Root(t, "run Slurm")
	Programs(t, "unshare", "ip")
	Networks(t)
	return fetchedForSlurm(t, "slurm", "Slurm is not unpacked")
}

// SlurmTools returns the bin directory of a Python environment with submitit, Hydra and Snakemake.
func SlurmTools(t testing.TB) string {
	t.Helper()
	return filepath.Join(fetchedForSlurm(t, "slurm-tools", "submitit, Hydra and Snakemake are not installed"), "bin")
}

func fetchedForSlurm(t testing.TB, name, lack string) string {
	t.Helper()
	dir := filepath.Join(Checkout(t), "bin", name)
	if _, err := os.Stat(filepath.Join(dir, "version")); err != nil {
		Skip(t, lack+" (scripts/setup-slurm.sh)")
	}
	return dir
}
