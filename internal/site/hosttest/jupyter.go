package hosttest

import (
	"os"
	"path/filepath"
	"testing"
)

// Jupyter returns the directory of the programs of JupyterLab and JupyterHub, and of their Python.
func Jupyter(t testing.TB) string {
	t.Helper()
	dir := filepath.Join(Checkout(t), "bin", "jupyter")
	if _, err := os.Stat(filepath.Join(dir, "version")); err != nil {
		Skip(t, "JupyterLab and JupyterHub are not installed (scripts/setup-notebook.sh)")
	}
	return filepath.Join(dir, "bin")
}
