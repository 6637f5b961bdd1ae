package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/cli/task"
	"github.com/gpupool/gpupool/internal/lab/serverproc"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hostmem"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
)

// startTimeout is for a first start, which compiles kernels, on a machine with two slow cores.
const startTimeout = 30 * time.Minute

// The two copies of the model.
const first, second = "first", "second"

// mpsParent is where a server of root's keeps the pipes of MPS.
const mpsParent = "/run/gpupool-mps"

// server is the run's own gpupool.
type server struct {
	serverproc.Server
	api    *client.Client
	socket string
	token  string
	models []string // that have been added

	hadCgroup bool     // the tasks' parent cgroup was there before
	mpsDirs   []string // likewise
}

func (r *run) configFile() string { return filepath.Join(r.scratch, "config.yaml") }

// writeConfig writes the server's configuration. JSON is valid YAML.
func (r *run) writeConfig(excludedGPUs []string) error {
	type object = map[string]any
	text, err := json.Marshal(object{
		"server":         object{"socket": filepath.Join(r.scratch, "socket"), "runner": "process"},
		"nvidia":         object{"exclude": append([]string{}, excludedGPUs...), "keep_mig": true},
		"process":        object{"work_dir": filepath.Join(r.scratch, "work")},
		"prewarm_models": false, // A model that started by itself would take a GPU from doctor's other steps.
	})
	if err != nil {
		return err
	}
	return os.WriteFile(r.configFile(), text, 0o600)
}

func (r *run) serve(ctx context.Context) doctor.Result {
	if result, found := r.findGPUs(ctx); !found { // Somebody may have begun to use one during the downloads.
		return result
	}
	s := &server{
		Server: serverproc.Server{Program: r.gpupool, Dir: r.scratch, Env: []string{"HF_HUB_CACHE=" + r.ownCache()}},
		socket: client.SocketPrefix + filepath.Join(r.scratch, "socket"),
	}
	_, err := os.Stat("/sys/fs/cgroup/gpupool")
	s.hadCgroup = err == nil
	s.mpsDirs, _ = filepath.Glob(mpsParent + "/*") // The pattern is well-formed.
	r.server = s
	if _, err := s.StartGpupool(ctx, "--config", r.configFile()); err != nil {
		s.Process = nil // It has ended, and its ID may be reused.
		return failure("starting gpupool serve", errors.New(lastLines(err.Error(), 3)))
	}
	token, err := os.ReadFile(filepath.Join(r.scratch, "data", datadir.AdminToken))
	if s.token = strings.TrimSpace(string(token)); err == nil {
		s.api, err = client.New(s.socket, s.token)
	}
	if err != nil {
		return failure("connecting to the server", err)
	}
	if err := r.addModel(ctx, first); err != nil {
		return failure("gpupool models add", err)
	}
	return said(doctor.OK, "a server of its own runs as %s on %s", map[bool]string{true: "root", false: "an ordinary user"}[os.Geteuid() == 0], describeGPUs(r.gpus))
}

// addModel adds a copy as the README does. A variable of its own keeps it from sharing an engine with the other, as
// fine-tunes do. A flag would do that too, but most flags turn off the copy-once sleep.
func (r *run) addModel(ctx context.Context, name string, engineFlags ...string) error {
	r.server.models = append(r.server.models, name)
	home, ownHome := os.Getenv("HOME"), filepath.Join(r.dir, "home")
	if err := os.MkdirAll(ownHome, 0o750); err != nil {
		return err
	}
	// The engine keeps its caches in a home of its own, and sends no statistics.
	env := []string{"HOME=" + ownHome, "TORCHINDUCTOR_CACHE_DIR=" + filepath.Join(ownHome, "inductor"), "VLLM_NO_USAGE_STATS=1", "DO_NOT_TRACK=1"}
	if strings.HasPrefix(r.vllm, home+"/.local/") { // pip install --user
		env = append(env, "PYTHONUSERBASE="+home+"/.local")
	}
	args := []string{"models", "add", name, r.modelDir, "--env", "REPORT_COPY=" + name}
	for _, entry := range env {
		args = append(args, "--env", entry)
	}
	args = slices.Concat(args, []string{"--", "--max-model-len", strconv.Itoa(contextTokens)}, engineFlags)
	cmd := exec.CommandContext(ctx, r.gpupool, args...) //nolint:gosec // The caller has named the binary.
	cmd.Env = slices.Concat(os.Environ(), r.server.Env,
		[]string{"GPUPOOL_SERVER=" + r.server.socket, "GPUPOOL_TOKEN=" + r.server.token, "PATH=" + filepath.Dir(r.vllm) + ":" + os.Getenv("PATH")})
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s (%w)", lastLines(string(out), 2), err)
	}
	return nil
}

func (r *run) runDoctor(ctx context.Context) doctor.Result {
	api := r.server.api
	test := doctor.SmokeTest{
		API:  api,
		Spec: apitype.TaskSpec{Command: []string{r.gpupool, "__checkpoint"}, Shell: task.LocalShell(api)},
		FreeRAM: func() (int64, error) {
			mib, _, err := hostmem.Available(os.DirFS("/"), os.Getpid())
			return mib, err
		},
		ModelTimeout: startTimeout,
		Progress:     r.progress,
	}
	// The server says only in its log whether it can fence.
	if os.Geteuid() != 0 || bytes.Contains(r.server.Output(), []byte("tasks are not fenced")) {
		test.NoFenceReason = "no fence is possible here, because it needs root and a cgroup that root may change"
	}
	before := len(r.report.Results)
	_ = r.report.AddSmokeTest(ctx, test) // The results have any error.
	for i := before; i < len(r.report.Results); i++ {
		x := &r.report.Results[i]
		x.Fix = nil // They are commands for a server that will be gone.
		if text, _, found := strings.Cut(x.Text, "; see gpupool models logs"); found {
			x.Text, x.Fix = text, []string{"less " + r.logFile(first)}
		}
	}
	return doctor.Result{}
}

// await polls a model until a condition holds.
func (s *server) await(ctx context.Context, name string, done func(apitype.Model) bool) (apitype.Model, error) {
	for ; ; time.Sleep(50 * time.Millisecond) {
		if m, err := s.api.Model(ctx, name); err != nil || done(m) {
			return m, err
		}
	}
}

// load starts or wakes a model.
func (s *server) load(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if _, err := s.api.LoadModel(ctx, name); err != nil {
		return err
	}
	m, err := s.await(ctx, name, func(m apitype.Model) bool { return !m.Loading })
	if err == nil && m.State != "awake" {
		return fmt.Errorf("it is %s instead of awake. %s", m.State, m.Reason)
	}
	return err
}

// engineOf returns a model's entry in the ledger, or the zero value.
func (s *server) engineOf(ctx context.Context, name string) apitype.ModelEngine {
	list, _ := s.api.ModelList(ctx) // On error, the next request fails too.
	for _, g := range list.GPUs {
		if i := slices.IndexFunc(g.Engines, func(e apitype.ModelEngine) bool { return e.Model == name }); i >= 0 {
			return g.Engines[i]
		}
	}
	return apitype.ModelEngine{}
}

// cleanUp keeps the logs, and undoes everything else. It goes on after any error, so it reports none.
func (r *run) cleanUp(ctx context.Context) {
	s := r.server
	if s != nil && s.api != nil {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		for _, name := range s.models {
			r.keepLog(ctx, name)
			_, _ = s.api.ForceUnloadModel(ctx, name)
			_ = s.api.DeleteModel(ctx, name)
		}
		s.cancelTasks(ctx)
	}
	if s != nil && s.Process != nil {
		s.Stop()
	}
	killDescendants()
	if s != nil {
		_ = os.WriteFile(r.logFile("server"), s.Output(), 0o600)
		s.removeTraces()
	}
	if r.scratch != "" {
		_ = os.RemoveAll(r.scratch)
	}
	_ = os.RemoveAll(r.madeDir()) // It is large, and made in seconds.
}

func (r *run) keepLog(ctx context.Context, model string) {
	_ = os.Remove(r.logFile(model)) // It is an earlier run's.
	log, err := r.server.api.ModelLogs(ctx, model, 5000, false)
	if err != nil {
		return
	}
	defer log.Close()
	text, _ := io.ReadAll(log) // A part is better than nothing.
	_ = os.WriteFile(r.logFile(model), text, 0o600)
}

// cancelTasks waits until the server has ended its tasks, because only it removes their cgroups and stops MPS in good order.
func (s *server) cancelTasks(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for ; ; time.Sleep(100 * time.Millisecond) {
		tasks, err := client.All(s.api.Tasks(ctx, client.TaskQuery{States: []string{"active"}, Brief: true}))
		gpus, _ := client.All(s.api.GPUs(ctx, client.GPUQuery{}))
		if err != nil || len(tasks) == 0 && !slices.ContainsFunc(gpus, func(g apitype.GPU) bool { return len(g.Holders) > 0 }) {
			return
		}
		for _, t := range tasks {
			_, _ = s.api.Cancel(ctx, t.ID)
		}
	}
}

// removeTraces removes what a server of root's creates outside its data directory. Only empty directories go.
func (s *server) removeTraces() {
	if !s.hadCgroup {
		cgroup.RemoveCgroups()
	}
	dirs, _ := filepath.Glob(mpsParent + "/*") // The pattern is well-formed.
	for _, dir := range dirs {
		if !slices.Contains(s.mpsDirs, dir) {
			_ = os.Remove(dir)
			_ = os.Remove(mpsParent)
		}
	}
}

// killDescendants ends and reaps whatever is left of the processes that this one has started; see adoptOrphans.
func killDescendants() {
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		proc.Signal(syscall.SIGKILL, proc.ScanDescendants(os.Getpid())...)
		if _, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); errors.Is(err, syscall.ECHILD) {
			return
		}
	}
}
