package protocol

import (
	"os"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/people"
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
		env := ProgramEnv(runner.Spec{Fractional: c.fraction, GPUs: []driver.Device{{MIG: c.mig}}}, c.shell, nil)
		if got := program.Getenv(env, name); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestInheritedEnv(t *testing.T) {
	t.Setenv("HOME", "/server")
	t.Setenv("USER", "server")
	t.Setenv("TOKEN", "secret")
	for want, env := range map[string][]string{
		"/server,server,,": InheritedEnv(secrets.Shell{}, nil, "/work"),
		"/work,5,,":        InheritedEnv(secrets.Shell{}, &people.Account{User: work.User{UID: 5}}, "/work"),
		"/shell,,/work,":   InheritedEnv(secrets.Shell{Environ: []byte("HOME=/shell")}, nil, "/work"),
	} {
		if got := os.Expand("$HOME,$USER,$PWD,$TOKEN", func(name string) string { return program.Getenv(env, name) }); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
