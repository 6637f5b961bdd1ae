package protocol

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func TestSharesDoNotPreallocate(t *testing.T) {
	const name = "XLA_PYTHON_CLIENT_PREALLOCATE"
	for _, c := range []struct {
		fraction, mig bool
		shell         []string
		want          string
	}{{}, {fraction: true, mig: true}, {fraction: true, want: "false"}, {fraction: true, shell: []string{name + "=true"}, want: "true"}} {
		env := ProgramEnv(runner.Spec{Parts: c.fraction, GPUs: []driver.Device{{MIG: c.mig}}}, c.shell, nil)
		if got := program.Getenv(env, name); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
