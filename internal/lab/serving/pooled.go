package serving

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lab/serverproc"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// Pooled measures a gpupool server on fake GPUs, from a cold start.
func (l *Live) Pooled(ctx context.Context) (score Score, err error) {
	dir, err := os.MkdirTemp("", "gpupool-live-")
	if err != nil {
		return score, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary directory
	s := serverproc.Server{Program: l.Program, Dir: dir}
	api, err := s.StartGpupool(ctx, "--fake", fmt.Sprintf("%dxH100-80GB", l.GPUs))
	if err != nil {
		return score, err
	}
	defer s.Stop()
	defer func() { err = errors.Join(err, removeModels(api)) }() // Otherwise the models' engines would outlive the server.
	command := append([]string{l.Server, "-m", l.Model, "--port", "$PORT"}, engineFlags()...)
	for i := range l.Models {
		// Each model takes a whole GPU, so that as many models are awake as in the baseline, Live.Router.
		spec := apitype.ModelSpec{Name: modelName(i), Engine: "llama.cpp", GPUs: "1", Command: command, Parallel: parallel}
		if _, err := api.PutModel(ctx, spec); err != nil {
			return score, err
		}
	}
	if score, err = l.measure(ctx, api); err == nil {
		score.Switches, err = countSwitches(ctx, engine.Client{BaseURL: s.URL})
	}
	return score, err
}

// countSwitches reads the starts and wakes from the server's metrics.
func countSwitches(ctx context.Context, server engine.Client) (n int, err error) {
	metrics, err := server.Get(ctx, "/metrics")
	if err == nil {
		_, value, _ := strings.Cut(string(metrics), "\ngpupool_model_switches ")
		_, err = fmt.Sscan(value, &n)
	}
	return n, err
}

// removeModels removes every model and waits until all workers have exited.
func removeModels(api *client.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), serverproc.Timeout)
	defer cancel()
	all, err := api.Models(ctx)
	if err != nil {
		return err
	}
	for _, m := range all {
		if err := api.DeleteModel(ctx, m.ID); err != nil {
			return err
		}
	}
	for tasksRemain := true; tasksRemain; {
		tasksRemain = false
		for t, err := range api.Tasks(ctx, client.TaskQuery{States: []string{"active"}}) {
			if err != nil {
				return fmt.Errorf("engines may be left: %w", err)
			}
			tasksRemain = true
			if _, err := api.WaitTask(ctx, t.ID, time.Second); err != nil {
				return fmt.Errorf("engines may be left: %w", err)
			}
		}
	}
	return nil
}
