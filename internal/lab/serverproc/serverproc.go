// Package serverproc runs a server as a child process, for the benchmarks that measure real programs. It captures the
// server's output, waits until it is ready, and kills its process group at the end.
package serverproc

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// Timeout bounds the start and the shutdown of a server.
const Timeout = time.Minute

// Server is the process of a system under test. The caller sets Program, Dir and optionally Env. A stopped server
// can be started again.
type Server struct {
	Program string
	Dir     string   // an existing directory for the server's log and data
	Env     []string // added to this process's environment

	Process *os.Process // set by Start
	URL     string      // set by StartGpupool

	exited chan struct{}
}

// Start runs the program in its own process group, and polls ready until it returns true. After an error no process
// is left; otherwise the caller must call Stop.
func (s *Server) Start(ctx context.Context, ready func(context.Context) bool, args ...string) error {
	log, err := os.Create(filepath.Join(s.Dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(s.Program, args...) //nolint:noctx // Stop terminates it
	cmd.Env = append(os.Environ(), s.Env...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	s.Process = cmd.Process
	s.exited = make(chan struct{})
	startCtx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	go func() {
		_ = cmd.Wait() // The log is more useful than the exit code.
		cancel()
		close(s.exited)
	}()
	for !ready(startCtx) {
		if startCtx.Err() != nil {
			s.Stop()
			return errors.Join(fmt.Errorf("%s did not start:\n%s", s.Program, s.Output()), ctx.Err())
		}
		time.Sleep(20 * time.Millisecond)
	}
	return nil
}

// StartGpupool starts `gpupool serve` with extra flags on a free loopback port, and returns an admin's client.
func (s *Server) StartGpupool(ctx context.Context, flags ...string) (api *client.Client, err error) {
	data := filepath.Join(s.Dir, "data")
	ready := func(context.Context) bool {
		found, err := datadir.Find(data)
		if err != nil || found.PID != s.Process.Pid { // An earlier run may have left its address.
			return false
		}
		s.URL = found.URL
		token, _ := os.ReadFile(filepath.Join(data, datadir.AdminToken)) // Connect rejects an empty token.
		api, err = Connect(s.URL, strings.TrimSpace(string(token)))
		return err == nil
	}
	err = s.Start(ctx, ready, append([]string{"serve", "--data", data, "--listen", "127.0.0.1:0"}, flags...)...)
	return api, err
}

// Output returns everything that the server has printed since its last start.
func (s *Server) Output() []byte {
	log, _ := os.ReadFile(filepath.Join(s.Dir, "log")) // Start has created it.
	return log
}

// Stop terminates the server and kills its remaining children.
func (s *Server) Stop() {
	_ = s.Process.Signal(syscall.SIGTERM) // It may have exited.
	select {
	case <-s.exited:
	case <-time.After(Timeout):
	}
	_ = syscall.Kill(-s.Process.Pid, syscall.SIGKILL) // Usually the group is empty by now.
	<-s.exited
}

// Connect returns a client that waits for a response as long as its request's context allows.
func Connect(url, key string) (*client.Client, error) {
	return client.New(url, key, client.WithHTTPClient(http.DefaultClient))
}
