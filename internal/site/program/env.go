package program

import (
	"slices"
	"strings"
)

// PeersVariable lists the addresses of a gang's members. Only members of a gang have it.
const PeersVariable = "GPUPOOL_PEERS"

// GangVariables names all variables by which the members of a gang find each other.
func GangVariables() []string {
	return []string{
		"MASTER_ADDR", "MASTER_PORT", "NODE_RANK", "NNODES", "RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE",
		"PET_MASTER_ADDR", "PET_MASTER_PORT", "PET_NODE_RANK", "PET_NNODES", "PET_NPROC_PER_NODE", "GPUPOOL_HOSTS", PeersVariable,
	}
}

// WithoutGang removes a gang's variables from the environment of one of its members, so that a task
// submitted from there does not join that gang. Any other environment is returned as it is.
func WithoutGang(env []string) []string {
	if slices.Equal(Unsetenv(env, PeersVariable), env) { // The variable is absent. Getenv could not tell that from empty.
		return env
	}
	return Unsetenv(env, GangVariables()...)
}

// Unsetenv returns a copy of a list of KEY=VALUE without the named variables.
func Unsetenv(env []string, names ...string) []string {
	return slices.DeleteFunc(slices.Clone(env), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		return slices.Contains(names, name)
	})
}

// ScratchVariable names a directory that belongs to one member of a task. The member's runner removes
// it when the member has ended, also after SIGKILL or a reboot.
const ScratchVariable = "GPUPOOL_SCRATCH"

// PodScratch is the scratch directory of a task whose Kubernetes pod runs in its node's file system.
const PodScratch = "/run/gpupool-scratch"

// Foreground is the environment entry that marks a task whose submitter is reading its output. The shim (the task's
// supervisor process) then throttles the output to that reader's speed, and does not pass the variable on.
const Foreground = "GPUPOOL_OUTPUT=foreground"

// TerminalNotForwarded marks a task that was submitted from a terminal without -it. The shim prints a hint if such
// a task reads its standard input.
const TerminalNotForwarded = "GPUPOOL_STDIN=not-forwarded"

// Getenv returns the last value of a variable in a list of KEY=VALUE.
func Getenv(env []string, name string) string {
	for _, entry := range slices.Backward(env) {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

// MailCommand is the subcommand of `gpupool slurm` that sends the email when a job ends. It does not need the job's
// working directory.
const MailCommand = "_mail"
