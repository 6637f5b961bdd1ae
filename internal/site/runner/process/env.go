package process

import (
	"cmp"
	"os"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// serverVariables are the variables of the server that programs get too. The rest stays
// with the server: it may hold secrets.
var serverVariables = []string{"PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ", "TMPDIR", "LD_LIBRARY_PATH"}

// DirVariable names the member's folder to every process of it, so that what a
// killed shim leaves behind is found again.
const DirVariable = "GPUPOOL_DIR"

// InheritedEnv are what a program finds beside what its task says: the environment of the shell
// that it was typed in, or else some of the server's, with whom it runs as.
func InheritedEnv(shell people.Shell, u *people.Person, dir string) []string {
	env := program.WithoutGang(shell.Env())
	if len(env) > 0 {
		return append(env, "PWD="+dir)
	}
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

// unbuffered lets Python say what it prints when it prints it, as it does on a terminal: else a training
// looks as if it hung.
var unbuffered = []string{"PYTHONUNBUFFERED=1"}

// environment is what a process sees. Later entries win: the task's own and its secrets over its
// surroundings, and gpupool's over both, so that no task can claim devices by itself.
func environment(folder string, s runner.Spec, surroundings, secrets, devices []string) []string {
	env := slices.Concat(unbuffered, surroundings, s.Env, secrets, devices, s.About(), []string{DirVariable + "=" + folder})
	return DedupEnv(s.WithGang(env))
}
