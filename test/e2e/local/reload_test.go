package local

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestOnlyABadFileStopsAReload(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(file, []byte("tenants: [{name: vision, limit_gpus: 2}]"), 0o600))
	s := harness.Serve(t, "8xH100-80GB", "--config", file)
	for i, step := range []struct{ config, limit string }{
		{"tenants: [{name: vision, limit_gpus: 5}]\nmodels: [{name: m", "2"},
		{"", "2"},
		{"# tenants: []\n", "2"},
		{"tenants: [{name: vision, limit_gpus: 5}]", "5"},
		{"tenants: [{name: vision, limit_gpus: 6}]\nmodels: [{name: m, command: [/no/such/engine, $PORT]}]", "6"},
	} {
		harness.Must(t, os.WriteFile(file, []byte(step.config), 0o600))
		s.Signal(syscall.SIGHUP)
		harness.Until(t.Context(), t, "the server has handled the signal", func() bool { return strings.Count(s.Log.String(), "reloaded") > i })
		if got := s.MustRun("quota", "vision", "-o", "json"); !strings.Contains(got, `"limit_gpus": `+step.limit) {
			t.Errorf("after %q: got %s, want a limit of %s", step.config, got, step.limit)
		}
	}
}
