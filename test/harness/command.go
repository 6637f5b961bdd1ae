package harness

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"
)

// Result is how a command ended. Code is -1 if it could not start or was killed by a signal.
type Result struct {
	Args           []string
	Stdout, Stderr string
	Code           int
}

// Run runs any command to its end.
func Run(cmd *exec.Cmd) Result {
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); cmd.ProcessState == nil {
		stderr.WriteString(err.Error())
	}
	return Result{cmd.Args, stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// Output is the standard output followed by the standard error.
func (r Result) Output() string { return r.Stdout + r.Stderr }

// OK ends the test unless the command succeeded, and returns its standard output.
func (r Result) OK(t testing.TB) string {
	t.Helper()
	if r.Code != 0 {
		t.Fatalf("%q: %s", r.Args, r)
	}
	return r.Stdout
}

// String shows the exit code and the end of each stream.
func (r Result) String() string {
	const most = 8000
	return fmt.Sprintf("exit code %d\nstdout: %s\nstderr: %s", r.Code, r.Stdout[max(0, len(r.Stdout)-most):], r.Stderr[max(0, len(r.Stderr)-most):])
}

// environ leads a command to this server, whatever server or login the developer has configured.
func (s *Server) environ() []string {
	return slices.Concat(os.Environ(), []string{"GPUPOOL_DATA=" + s.Data, "HOME=" + s.Data, "XDG_CONFIG_HOME=", "GPUPOOL_SERVER=", "GPUPOOL_TOKEN="}, s.ClientEnv)
}

// Command prepares a gpupool command for this server.
func (s *Server) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, Binary(s.T), args...)
	cmd.Env = s.environ()
	return cmd
}

// Run runs a gpupool command. It also works in a cleanup function, when the test's context has ended.
func (s *Server) Run(args ...string) Result { return s.RunEnv(nil, args...) }

// RunEnv is Run with more environment variables.
func (s *Server) RunEnv(env []string, args ...string) Result {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	cmd := s.Command(ctx, args...)
	cmd.Env = append(cmd.Env, env...)
	return Run(cmd)
}

// MustRun runs a gpupool command that must succeed, and returns its standard output.
func (s *Server) MustRun(args ...string) string {
	s.T.Helper()
	return s.Run(args...).OK(s.T)
}

// Capture collects the output of a command that the test watches while it runs.
func Capture(cmd *exec.Cmd) (_ *exec.Cmd, stdout, stderr *Buffer) {
	stdout, stderr = new(Buffer), new(Buffer)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	return cmd, stdout, stderr
}

// Buffer can be read while a process writes to it.
type Buffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
