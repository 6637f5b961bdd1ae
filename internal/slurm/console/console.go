// Package console gives Slurm's commands and the job's supervisor their streams, their connection to the
// server, and messages and exit codes in Slurm's form. It runs as the user who calls the command.
package console

import (
	"errors"
	"fmt"
	"io"

	"github.com/gpupool/gpupool/client"
)

// Console holds the standard streams of a command and its connection to the server.
type Console struct {
	Name    string // the prefix of its messages
	In      io.Reader
	Out     io.Writer
	Err     io.Writer
	Connect func() (*client.Client, error)
}

// Errorf prints an error.
func (c *Console) Errorf(format string, args ...any) {
	fmt.Fprintf(c.Err, "%s: error: %s\n", c.Name, fmt.Sprintf(format, args...))
}

// Warnf prints a warning.
func (c *Console) Warnf(format string, args ...any) {
	fmt.Fprintf(c.Err, "%s: warning: %s\n", c.Name, fmt.Sprintf(format, args...))
}

// WarnIgnored warns that each of the named options has no effect, if it was given.
func (c *Console) WarnIgnored(opts interface{ Has(string) bool }, reason string, names ...string) {
	for _, name := range names {
		if opts.Has(name) {
			c.Warnf("--%s has no effect: %s", name, reason)
		}
	}
}

// Report prints the error with which a command has ended, if any, and returns the exit code.
func (c *Console) Report(err error) int {
	if err == nil {
		return 0
	}
	exit, ok := errors.AsType[*exitError](err)
	if !ok {
		exit = &exitError{1, err.Error()}
	}
	if exit.message != "" {
		c.Errorf("%s", exit.message)
	}
	return exit.code
}

// exitError ends a command with an exit code. Without a message, nothing is printed.
type exitError struct {
	code    int
	message string
}

func (e *exitError) Error() string { return e.message }

// ExitWith ends a command with an exit code and no message. It returns nil for 0.
func ExitWith(code int) error {
	if code == 0 {
		return nil
	}
	return &exitError{code: code}
}

// Exitf ends a command with an exit code and a message.
func Exitf(code int, format string, args ...any) error {
	return &exitError{code, fmt.Sprintf(format, args...)}
}

// Failf ends a command with exit code 1. Unlike fmt.Errorf it is for Slurm's own messages, which are capitalised.
func Failf(format string, args ...any) error { return Exitf(1, format, args...) }

// BadOption reports an option that sbatch or srun cannot parse, for which Slurm exits with 255.
func BadOption(format string, args ...any) error { return Exitf(255, format, args...) }

// ImpossibleRequest is Slurm's phrase for a request that no node can meet. Scripts look for it.
const ImpossibleRequest = "Requested node configuration is not available: "
