package hosttest

import (
	"os"
	"path/filepath"
	"testing"
)

// Lightning returns the command of a real PyTorch Lightning training on a CPU. Its tests run only
// under make test-lightning, which installs it.
func Lightning(t testing.TB) []string {
	t.Helper()
	Target(t, "test-lightning")
	return []string{Torch(t), filepath.Join(Checkout(t), "testdata", "lightning", "train.py")}
}

// Torch returns a Python that has PyTorch, with torchrun beside it.
func Torch(t testing.TB) string {
	t.Helper()
	dir := filepath.Join(Checkout(t), "bin", "lightning")
	if _, err := os.Stat(filepath.Join(dir, "version")); err != nil {
		Skip(t, "PyTorch Lightning is not installed (scripts/setup.sh lightning)")
	}
	return filepath.Join(dir, "bin", "python")
}
