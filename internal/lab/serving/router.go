package serving

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"github.com/gpupool/gpupool/internal/lab/serverproc"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// checkRouterMode returns an error if the llama-server binary lacks router mode, because it is too old or is only a
// wrapper around llama.cpp's library.
func checkRouterMode(ctx context.Context, server string) error {
	ctx, cancel := context.WithTimeout(ctx, serverproc.Timeout)
	defer cancel()
	help, err := exec.CommandContext(ctx, server, "--help").CombinedOutput()
	if bytes.Contains(help, []byte("--models-max")) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot run %s --help: %w: %.300s", server, err, help)
	}
	return fmt.Errorf("%s has no router mode: expected --models-max in its --help; "+
		"pass a current llama-server with --engine (conda-forge and Homebrew have it as llama.cpp)", server)
}

// Router measures llama-server in router mode, from a cold start and with the same requests as Pooled. It starts
// an engine for each model that is requested, and stops the least recently used one once --models-max are loaded.
func (l *Live) Router(ctx context.Context) (score Score, _ error) {
	if err := checkRouterMode(ctx, l.Server); err != nil {
		return score, err
	}
	dir, err := os.MkdirTemp("", "gpupool-router-")
	if err != nil {
		return score, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary directory
	for i := range l.Models {
		if err := os.Symlink(l.Model, filepath.Join(dir, modelName(i)+".gguf")); err != nil {
			return score, err
		}
	}
	port, err := freePort(ctx)
	if err != nil {
		return score, err
	}
	args := []string{"--models-dir", dir, "--models-max", strconv.Itoa(l.GPUs), "--host", "127.0.0.1", "--port", port}
	router := engine.Client{BaseURL: "http://127.0.0.1:" + port}
	healthy := func(ctx context.Context) bool {
		_, err := router.Get(ctx, "/health")
		return err == nil
	}
	s := serverproc.Server{Program: l.Server, Dir: dir}
	if err := s.Start(ctx, healthy, append(args, engineFlags()...)...); err != nil {
		return score, err
	}
	defer s.Stop()
	api, err := serverproc.Connect(router.BaseURL, "unused")
	if err != nil {
		return score, err
	}
	score, err = l.measure(ctx, api)
	score.Switches = bytes.Count(s.Output(), []byte("spawning server instance with name=")) // The count is available only in its log.
	return score, err
}

func freePort(ctx context.Context) (string, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	defer listener.Close()
	_, port, err := net.SplitHostPort(listener.Addr().String())
	return port, err
}
