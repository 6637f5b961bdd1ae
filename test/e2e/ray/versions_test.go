package ray

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// useVirtualenv installs packages into a new virtualenv of a Python, and puts that first in PATH.
func (w *rayEnv) useVirtualenv(python string, packages ...string) {
	t := w.T
	t.Helper()
	hosttest.RequirePrograms(t, python)
	dir := t.TempDir()
	if out, err := exec.CommandContext(t.Context(), python, "-m", "venv", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	install := append([]string{"install", "-q", "--disable-pip-version-check", "--retries", "1"}, packages...)
	if out, err := exec.CommandContext(t.Context(), filepath.Join(dir, "bin", "pip"), install...).CombinedOutput(); err != nil {
		t.Logf("%s", out)
		hosttest.Skip(t, "packages for Python cannot be installed")
	}
	w.prependPath(filepath.Join(dir, "bin"))
}

// With the oldest supported Ray, a task runs, and runs again after a preemption.
func TestRayOldest(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-ray")
	w := newRay(t, &harness.Server{GPUs: "2xH100-80GB"}, 10*time.Minute)
	w.useVirtualenv("/usr/bin/python3.11", "ray==2.10.0", "setuptools<80") // the last Python for which it was built
	ended, output := w.run(strings.Replace(blockingScript, "TASKS", "2", 1), "--grace=5s")
	w.awaitLines("default-began", 2)
	if _, err := w.api.Act(w.ctx, w.worker("ray").ID, "preempt"); err != nil {
		t.Fatal(err)
	}
	w.awaitLines("default-began", 3)
	w.unblock("default")
	if err := <-ended; err != nil || !strings.Contains(output.String(), "['done', 'done']") {
		t.Errorf("%v\n%s", err, output.String())
	}
	w.awaitCleanup()
}

// A Ray Serve application works as a model behind the endpoint, as in docs/ray.md.
func TestRayServes(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-ray")
	engine, file := hosttest.LanguageModel(t)
	w := newRay(t, &harness.Server{GPUs: "1xH100-80GB"}, 10*time.Minute)
	w.useVirtualenv("python3", "ray[serve]==2.61.0")
	app, err := os.ReadFile("../../../testdata/ray/serve.py")
	if err != nil {
		t.Fatal(err)
	}
	port := fmt.Sprint(hosttest.FreePort(t))
	w.Env = append(w.Env, "PORT="+port)
	ended, _ := w.run(fmt.Sprintf("import sys\nsys.argv[1:] = [%q, '-m', %q]\n", engine, file)+string(app), "--name=served")
	harness.Until(w.ctx, t, "a task runs", func() bool { return len(w.tasks("running")) > 0 })
	spec := apitype.ModelSpec{Name: "chat", GPUs: "0", Health: "/-/healthz", Command: []string{harness.Binary(t), "--data", w.Data, "forward", "served", "$PORT:" + port}}
	if _, err := w.api.PutModel(w.ctx, spec); err != nil {
		t.Fatal(err)
	}
	request := map[string]any{"model": "chat", "stream": true, "max_tokens": 8, "messages": []map[string]string{{"role": "user", "content": "Hello."}}}
	admin := w.Client("http://" + w.Addr)
	var answer []byte
	answered := harness.Poll(w.ctx, func() bool { // Requests fail until Ray Serve has started.
		var body io.ReadCloser
		if body, err = admin.ChatCompletion(w.ctx, request); err != nil {
			return false
		}
		defer body.Close()
		answer, err = io.ReadAll(body)
		return strings.Contains(string(answer), "data: [DONE]") && !strings.Contains(string(answer), `"error"`)
	})
	if !answered {
		t.Fatalf("no complete answer: %v, %s", err, answer)
	}
	if err := w.api.DeleteModel(w.ctx, "chat"); err != nil {
		t.Error(err)
	}
	for _, x := range w.tasks("active") {
		if x.Name == "served" {
			if _, err := w.api.Cancel(w.ctx, x.ID); err != nil {
				t.Error(err)
			}
		}
	}
	<-ended //nolint:errcheck // it was cancelled
	w.awaitCleanup()
}

// TestRayLibraries uses Ray's own libraries as its documentation does: Tune with fractions of a GPU, Data with an
// actor on one, Train with two workers that come as a gang.
func TestRayLibraries(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-ray")
	w := newRay(t, &harness.Server{GPUs: "2xH100-80GB"}, 20*time.Minute)
	w.useVirtualenv("python3", "ray[data,train,tune]==2.61.0")
	for _, x := range []struct{ name, script, want string }{
		{"tune", `
from ray import tune

def objective(config):
    for step in range(3):
        tune.report({"score": config["a"] ** 2 + step})

tuner = tune.Tuner(
    tune.with_resources(objective, {"cpu": 0.25, "gpu": 0.5}),
    param_space={"a": tune.grid_search([1, 2, 3, 4])},
)
print("best:", tuner.fit().get_best_result(metric="score", mode="min").config["a"])
`, "best: 1"},
		{"data", `
import ray

class Double:
    def __call__(self, batch):
        batch["double"] = batch["id"] * 2
        return batch

print("sum:", ray.data.range(1000).map_batches(Double, num_gpus=1, concurrency=1, batch_size=100).sum("double"))
`, "sum: 999000"},
		{"train", `
import os
from ray import train
from ray.train import ScalingConfig
from ray.train.v2.api.data_parallel_trainer import DataParallelTrainer

def loop():
    context = train.get_context()
    print("worker", context.get_world_rank(), "of", context.get_world_size(), "has", os.environ["GPUPOOL_GPU_UUIDS"])
    train.report({"loss": 1.0})

DataParallelTrainer(loop, scaling_config=ScalingConfig(num_workers=2, use_gpu=True)).fit()
`, "of 2 has GPU-"},
	} {
		ended, output := w.run(x.script, "--idle=5s", "--name="+x.name)
		if err := <-ended; err != nil || !strings.Contains(output.String(), x.want) {
			t.Errorf("%s: %v\n%s", x.name, err, output.String())
		}
		w.awaitCleanup()
	}
}
