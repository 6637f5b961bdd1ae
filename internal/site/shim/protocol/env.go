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

// serverVariables are the variables of the server that programs get too. The rest stays
// with the server: it may hold secrets.
var serverVariables = []string{"PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ", "TMPDIR", "LD_LIBRARY_PATH"}

// DirVariable names the member's folder to every process of it, so that what a
// killed shim leaves behind is found again.
const DirVariable = "GPUPOOL_DIR"

// InheritedEnv are what a program finds beside what its task says: the environment of the shell
// that it was typed in, or else some of the server's, with whom it runs as.
func InheritedEnv(shell secrets.Shell, u *people.Person, dir string) []string {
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

// ProgramEnv returns a program's environment. The task's variables override what it inherits, and
// gpupool's override both, so that a task cannot claim devices. given holds its secrets, then its devices.
func ProgramEnv(s runner.Spec, inherited, given []string, last ...string) []string {
	// Without a terminal Python buffers its output, and a training run looks as if it hung.
	unbuffered := []string{"PYTHONUNBUFFERED=1"}
	return DedupEnv(s.WithGang(slices.Concat(unbuffered, inherited, s.Env, given, s.About(), last)))
}

// DedupEnv keeps the last of the entries with one name.
func DedupEnv(env []string) (out []string) {
	seen := map[string]bool{}
	for _, kv := range slices.Backward(env) {
		if name, _, _ := strings.Cut(kv, "="); !seen[name] {
			seen[name], out = true, append(out, kv)
		}
	}
	slices.Reverse(out)
	return out
}
