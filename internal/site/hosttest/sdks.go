package hosttest

import (
	"os"
	"path/filepath"
	"testing"
)

// SDKPython returns a Python that has Anthropic's SDK and LiteLLM.
func SDKPython(t testing.TB) string {
	t.Helper()
	dir := filepath.Join(Checkout(t), "bin", "sdks")
	if _, err := os.Stat(filepath.Join(dir, "version")); err != nil {
		Skip(t, "Anthropic's SDK and LiteLLM are not installed (scripts/setup-sdks.sh)")
	}
	return filepath.Join(dir, "bin", "python")
}
