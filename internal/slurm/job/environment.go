package job

import (
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
)

// InsideJob reports whether this process belongs to a Slurm job. It is false in a separate gpupool task that only
// inherited a job's environment.
func InsideJob() bool {
	return os.Getenv(StateVariable) != "" && os.Getenv("SLURM_JOB_ID") == os.Getenv("GPUPOOL_TASK")
}

// WithoutJobVariables removes the variables of the surrounding Slurm job, if there is one, from an environment
// that a new task is to inherit.
func WithoutJobVariables(env []string) (kept []string) {
	stateDir := program.Getenv(env, StateVariable)
	if stateDir == "" && program.Getenv(env, Variable) == "" {
		return env
	}
	for _, entry := range env {
		// The job may have put its state directory on PATH, with links to srun and the other Slurm commands.
		if path, ok := strings.CutPrefix(entry, "PATH="); ok {
			entry = "PATH=" + strings.Join(slices.DeleteFunc(filepath.SplitList(path),
				func(dir string) bool { return dir == stateDir }), ":")
		}
		if !HasAnyPrefix(entry, "SLURM_", "SLURMD_", privatePrefix, program.ScratchVariable+"=") {
			kept = append(kept, entry)
		}
	}
	return kept
}

// ExportedEnvironment applies --export. Without ALL, it keeps the named variables, those that a login would set, and
// those that the Slurm commands need to find the server.
func ExportedEnvironment(env []string, export string) []string {
	all := export == ""
	var named []string
	for _, item := range splitUnquoted(export) {
		switch {
		case strings.EqualFold(item, "ALL"):
			all = true
		case strings.Contains(item, "="):
			named = append(named, item)
		case program.Getenv(env, item) != "":
			named = append(named, item+"="+program.Getenv(env, item))
		}
	}
	if !all {
		env = slices.DeleteFunc(slices.Clone(env), func(entry string) bool {
			return !HasAnyPrefix(entry, "SLURM", "GPUPOOL_", "CUDA_VISIBLE_DEVICES=", "CUDA_MPS_", "XDG_DATA_HOME=",
				"XDG_CONFIG_HOME=", "HOME=", "USER=", "LOGNAME=", "SHELL=")
		})
		env = append(env, "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
	}
	return slices.Concat(env, named)
}

// ExportedNames returns the variables that --export names.
func ExportedNames(export string) (names []string) {
	for _, item := range splitUnquoted(export) {
		if name, _, _ := strings.Cut(item, "="); !slices.Contains([]string{"", "ALL", "NONE", "NIL"}, strings.ToUpper(item)) {
			names = append(names, name)
		}
	}
	return names
}

// splitUnquoted splits at the commas outside quotes, and drops the quotes.
// A quote that is never closed is an ordinary character.
func splitUnquoted(list string) (items []string) {
	var item strings.Builder
	var quote rune
	for i, r := range list {
		switch {
		case quote != 0 && r == quote:
			quote = 0
		case quote == 0 && (r == '"' || r == '\'') && strings.ContainsRune(list[i+1:], r):
			quote = r
		case quote == 0 && r == ',':
			items = append(items, item.String())
			item.Reset()
		default:
			item.WriteRune(r)
		}
	}
	return append(items, item.String())
}

// GangVariables names the variables with which gpupool sets up torch.distributed for a multi-node task. In a Slurm job
// only the script should set them: Lightning would prefer RANK to SLURM_PROCID, and submitit refuses to overwrite them.
func GangVariables(env []string) []string {
	names := []string{"MASTER_ADDR", "MASTER_PORT", "NODE_RANK", "NNODES", "RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE"}
	for _, entry := range env {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "PET_") { // These set the options of torchrun.
			names = append(names, name)
		}
	}
	return names
}

// HasAnyPrefix reports whether s begins with one of the prefixes.
func HasAnyPrefix(s string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(s, prefix) })
}

// CurrentUser returns the name of this process's user, or else their UID.
func CurrentUser() string {
	if me, err := user.Current(); err == nil {
		return me.Username
	}
	return strconv.Itoa(os.Getuid())
}
