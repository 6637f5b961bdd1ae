package protocol

import (
	"cmp"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// serverVariables are the only variables that programs inherit from the server. The others may hold secrets.
var serverVariables = []string{"PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ", "TMPDIR", "LD_LIBRARY_PATH"}

// DirVariable is set to a task member's state directory (Dir) in all of the member's processes. If their supervisor (the
// shim) is killed, the server finds the orphaned processes by this variable.
const DirVariable = "GPUPOOL_DIR"

// InheritedEnv returns the environment of the shell from which a task was submitted. Without one it returns
// some of the server's variables, and those that describe the user.
func InheritedEnv(shell secrets.Shell, u *people.Account, dir string) []string {
	env := program.WithoutGang(shell.Env()) // A task submitted from inside a distributed job must not join that job.
	switch {
	case len(env) == 0:
		return defaultEnv(u, dir)
	case shell.Partial:
		env = append(defaultEnv(u, dir), env...)
	}
	return append(env, "PWD="+dir)
}

func defaultEnv(u *people.Account, dir string) (env []string) {
	for _, name := range serverVariables {
		if v, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+v)
		}
	}
	if u == nil {
		return env
	}
	name := cmp.Or(u.Name, strconv.FormatUint(uint64(u.UID), 10))
	return append(env, "HOME="+cmp.Or(u.Home, dir), "USER="+name, "LOGNAME="+name)
}

// ProgramEnv returns the environment of a task's program. The task's own variables override inherited ones, and
// gpupool's override both, so that a task cannot choose its own devices. granted holds the task's secrets followed by
// its device variables, and overrides is applied after them.
func ProgramEnv(s runner.Spec, inherited, granted []string, overrides ...string) []string {
	// Without a terminal Python buffers its output, and a training run looks as if it hung.
	defaults := []string{"PYTHONUNBUFFERED=1"}
	if s.Fractional && len(s.GPUs) > 0 && !s.GPUs[0].MIG { // JAX and TensorFlow would reserve most of the GPU, whatever their share.
		defaults = append(defaults, "XLA_PYTHON_CLIENT_PREALLOCATE=false", "TF_FORCE_GPU_ALLOW_GROWTH=true")
	}
	return DedupEnv(s.WithGangEnv(slices.Concat(defaults, inherited, s.Env, granted, s.TaskEnv(), overrides)))
}

// DedupEnv keeps only the last entry for each variable.
func DedupEnv(env []string) (out []string) {
	seen := map[string]bool{}
	for _, kv := range slices.Backward(env) {
		if name, _, _ := strings.Cut(kv, "="); !seen[name] {
			seen[name] = true
			out = append(out, kv)
		}
	}
	slices.Reverse(out)
	return out
}
