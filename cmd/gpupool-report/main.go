// Command gpupool-report holds the parts of `make report` that a shell cannot do. It installs vLLM, starts a server of its
// own on the GPUs that nobody uses, runs the steps of doctor --run, has two copies of a model take turns, and writes one
// file. It is not part of a release.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
)

const usage = "usage: gpupool-report GPUPOOL DIRECTORY FILE, with the binary to test, a directory for downloads and logs, and the file to write"

// detachedFlag marks the process that does the work.
const detachedFlag = "--detached"

func main() {
	args := os.Args[1:]
	switch {
	case len(args) == 3:
		os.Exit(detach(args))
	case len(args) == 4 && args[0] == detachedFlag:
		os.Exit(work(args[1:]))
	}
	fmt.Fprintln(os.Stderr, usage)
	os.Exit(2)
}

// detach does the work in a session of its own, and closes that process's input to interrupt it. A notebook follows its
// interrupt with SIGKILL for the whole group, which closes the input too. So the engines are stopped whatever ends this one.
func detach(args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	self, err := os.Executable()
	if err != nil {
		return complain(err)
	}
	cmd := exec.CommandContext(ctx, self, append([]string{detachedFlag}, args...)...) //nolint:gosec // It is this program.
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := cmd.StdinPipe()
	if err != nil {
		return complain(err)
	}
	cmd.Cancel = input.Close
	if err := cmd.Run(); cmd.ProcessState == nil {
		return complain(err)
	}
	return cmd.ProcessState.ExitCode()
}

// work returns 0 if it ran to its end and no step failed.
func work(paths []string) int {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // It returns when the input is closed.
		cancel()
	}()
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // Ctrl-C also ends a tee that reads the output.
	for i := range paths {
		var err error
		if paths[i], err = filepath.Abs(paths[i]); err != nil {
			return complain(err)
		}
	}
	r := &run{gpupool: paths[0], dir: paths[1], file: paths[2], out: os.Stdout}
	passed, err := r.all(ctx)
	switch {
	case err != nil:
		return complain(err)
	case !passed:
		return 1
	}
	return 0
}

func complain(err error) int {
	fmt.Fprintln(os.Stderr, "make report:", err)
	return 1
}
