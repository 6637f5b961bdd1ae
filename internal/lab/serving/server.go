package serving

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
)

// server is the process of a system under test.
type server struct {
	cmd    *exec.Cmd
	log    string // the file with its output
	exited chan struct{}
}

// startServer runs a program in its own process group, with its log in dir.
func startServer(dir, program string, args ...string) (*server, error) {
	s := &server{cmd: exec.Command(program, args...), log: filepath.Join(dir, "log"), exited: make(chan struct{})} //nolint:noctx // stop ends it
	log, err := os.Create(s.log)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	s.cmd.Stdout = log
	s.cmd.Stderr = log
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := s.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		_ = s.cmd.Wait() // The log is more useful than the exit code.
		close(s.exited)
	}()
	return s, nil
}

// await polls ready. It reports false if the server exits or takes too long.
func (s *server) await(ctx context.Context, ready func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for !ready(ctx) {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-s.exited:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (s *server) output() []byte {
	log, _ := os.ReadFile(s.log) // startServer has created it.
	return log
}

// stop terminates the server and kills its remaining children.
func (s *server) stop() {
	_ = s.cmd.Process.Signal(syscall.SIGTERM) // It may have exited.
	select {
	case <-s.exited:
	case <-time.After(startTimeout):
	}
	_ = syscall.Kill(-s.cmd.Process.Pid, syscall.SIGKILL) // Usually the group is empty by now.
	<-s.exited
}

// connect returns a client that waits for a response as long as its request's context allows.
func connect(url, key string) (*client.Client, error) {
	return client.New(url, key, client.WithHTTPClient(http.DefaultClient))
}
