package nodetest

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
)

// script is a running network.sh or node.sh. Each sets up Linux namespaces, prints a PID, and keeps the namespaces until
// its stdin is closed. Meanwhile node.sh runs each line of its stdin as a command, and prints the exit code.
type script struct {
	pid int // of the process that holds the namespaces
	log string
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

// startScript starts a script and waits until it has set up its namespaces. Its stderr is appended to the file log.
func startScript(log string, argv ...string) (*script, error) {
	stderr, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer stderr.Close()
	s := &script{log: log, cmd: exec.Command(argv[0], argv[1:]...)}
	// In a session of its own, the script survives a signal to the test's process group and can clean up.
	s.cmd.Stderr, s.cmd.SysProcAttr = stderr, &syscall.SysProcAttr{Setsid: true}
	if s.in, err = s.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := s.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	s.out = bufio.NewReader(out)
	if err := s.cmd.Start(); err != nil {
		return nil, err
	}
	if _, err := fmt.Fscanln(s.out, &s.pid); err != nil {
		s.close()
		return nil, fmt.Errorf("setting up namespaces: %w\n%s", err, controlplane.Tail(log))
	}
	return s, nil
}

// run runs a shell command in node.sh.
func (s *script) run(command string) error {
	fmt.Fprintln(s.in, command) // if this fails, so does the read
	var code int
	if _, err := fmt.Fscanln(s.out, &code); err != nil {
		return fmt.Errorf("%s: %w\n%s", command, err, controlplane.Tail(s.log))
	}
	if code != 0 {
		return fmt.Errorf("%s: exit code %d\n%s", command, code, controlplane.Tail(s.log))
	}
	return nil
}

// close ends the script and waits until it has cleaned up.
func (s *script) close() {
	s.in.Close() //nolint:errcheck // nothing is buffered
	s.cmd.Wait() //nolint:errcheck // its exit code is that of the last command
}
