package main

import (
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
)

const doctorCommand = "gpupool doctor --run --report gpupool-report.txt"

// commandsForRunningServer returns the commands that get a report from a server which has this machine's GPUs, or nil if
// there is none. A server with real GPUs is known by its NVML helper, whoever runs it and wherever its data is.
func commandsForRunningServer() []string {
	for _, pid := range proc.All() {
		if !slices.Contains(commandLine(pid), "__nvml") {
			continue
		}
		server, _ := proc.Parent(pid)
		if args := commandLine(server); slices.Contains(args, "serve") && hasSameDriver(server) {
			var owner syscall.Stat_t
			_ = syscall.Stat(proc.Path(server, ""), &owner) // If it has just ended, it counts as root's.
			return commandsFor(args, proc.Environ(server), int(owner.Uid))
		}
	}
	if socket := datadir.FindSystemSocket(); socket != "" && datadir.Listens(socket) { // /proc may hide other users' processes.
		return commandsFor(nil, nil, 0)
	}
	return nil
}

func commandLine(pid int) []string { return strings.Split(proc.Read(pid, "cmdline"), "\x00") }

// hasSameDriver tells mocks of different machines apart. On a real one, these variables are unset.
func hasSameDriver(pid int) bool {
	env := proc.Environ(pid)
	return program.Getenv(env, rootVariable) == os.Getenv(rootVariable) && program.Getenv(env, "MOCK_NVML_STATE") == os.Getenv("MOCK_NVML_STATE")
}

// commandsFor points doctor at the data directory and the configuration of a server, as the user who runs that.
func commandsFor(serverArgs, serverEnv []string, uid int) []string {
	command := doctorCommand
	if data := program.Getenv(serverEnv, "GPUPOOL_DATA"); data != "" && flagValue(serverArgs, "--data") == "" {
		serverArgs = append(slices.Clone(serverArgs), "--data", data)
	}
	for _, flag := range []string{"--data", "--config"} {
		if value := flagValue(serverArgs, flag); value != "" {
			command += " " + flag + " '" + strings.ReplaceAll(value, "'", `'\''`) + "'"
		}
	}
	switch {
	case uid == os.Geteuid():
	case uid == 0:
		command = "sudo " + command
	default:
		command += "    # as the user who runs that server"
	}
	return []string{command}
}

func flagValue(args []string, flag string) string {
	for i, arg := range args {
		if value, found := strings.CutPrefix(arg, flag+"="); found {
			return value
		}
		if arg == flag && i+1 < len(args) {
			return args[i+1]
		}
	}
	return ""
}
