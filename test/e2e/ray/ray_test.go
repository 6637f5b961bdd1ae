package ray

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// rayEnv is a server, and a user with Ray in a virtualenv.
type rayEnv struct {
	*harness.Server
	api *client.Client
	ctx context.Context
	dir string // of the user's files
}

// newRay starts the server. timeout bounds the whole test.
func newRay(t *testing.T, s *harness.Server, timeout time.Duration) *rayEnv {
	t.Helper()
	path := hosttest.Ray(t)
	s.T, s.Data = t, t.TempDir()
	w := &rayEnv{Server: s, dir: t.TempDir()}
	s.Env = []string{"GPUPOOL_DATA=" + s.Data, "GPUPOOL_SERVER=", "GPUPOOL_TOKEN=", "RAY_ADDRESS=", "RAY_AUTH_TOKEN=", "RAY_USAGE_STATS_ENABLED=0"}
	w.prependPath(path)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	w.ctx = ctx
	t.Cleanup(cancel)
	w.startServer()
	return w
}

func (w *rayEnv) prependPath(dir string) {
	w.Env = append(w.Env, "PATH="+dir+string(os.PathListSeparator)+os.Getenv("PATH"))
}

// startServer starts or restarts the server.
func (w *rayEnv) startServer() {
	w.T.Helper()
	w.Start()
	w.Ready(w.ctx)
	here, err := datadir.Find(w.Data)
	if err == nil {
		w.api, err = client.New(client.SocketPrefix+here.Socket, "", client.WithRetry(time.Minute))
	}
	if err != nil {
		w.T.Fatal(err)
	}
}

// run starts a script under gpupool ray run, in the background.
func (w *rayEnv) run(script string, flags ...string) (ended <-chan error, output *harness.Buffer) {
	w.T.Helper()
	file := filepath.Join(w.dir, fmt.Sprintf("script%d.py", len(flags)))
	if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
		w.T.Fatal(err)
	}
	output = &harness.Buffer{}
	cmd := exec.CommandContext(w.ctx, harness.Binary(w.T), append(append([]string{"ray", "run"}, flags...), "python3", file)...)
	cmd.Dir = w.dir
	cmd.Env = append(os.Environ(), w.Env...)
	cmd.Stdout = output
	cmd.Stderr = output
	if err := cmd.Start(); err != nil {
		w.T.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	w.T.Cleanup(func() {
		if w.T.Failed() {
			w.T.Logf("%s said:\n%s", file, output.String())
		}
	})
	return done, output
}

// awaitLines waits until a file in the user's directory has n lines.
func (w *rayEnv) awaitLines(name string, n int) {
	w.T.Helper()
	written := harness.Poll(w.ctx, func() bool {
		b, _ := os.ReadFile(filepath.Join(w.dir, name)) // It may not exist yet.
		return strings.Count(string(b), "\n") >= n
	})
	if !written {
		w.T.Fatalf("%s has no %d lines yet; tasks: %v", name, n, w.tasks())
	}
}

func (w *rayEnv) tasks(states ...string) (out []apitype.Task) {
	w.T.Helper()
	out, err := client.All(w.api.Tasks(context.WithoutCancel(w.ctx), client.TaskQuery{States: states}))
	if err != nil {
		w.T.Fatal(err)
	}
	return out
}

// worker returns a cluster's first running worker.
func (w *rayEnv) worker(cluster string) apitype.Task {
	w.T.Helper()
	for _, t := range w.tasks("running") {
		if t.Name == cluster+" worker" {
			return t
		}
	}
	w.T.Fatalf("no worker runs: %v", w.tasks())
	return apitype.Task{}
}

// awaitCleanup waits until no task or process of Ray is left.
func (w *rayEnv) awaitCleanup() {
	w.T.Helper()
	if !harness.Poll(w.ctx, func() bool { return len(w.tasks("active")) == 0 && len(rayProcesses(w.Data, "")) == 0 }) {
		w.T.Fatalf("left behind: tasks %v, processes %v", w.tasks("active"), harness.Processes(w.Data))
	}
}

// rayProcesses are the processes of tasks that have a word in their command line.
func rayProcesses(data, word string) []harness.Process {
	return slices.DeleteFunc(harness.Processes(data), func(p harness.Process) bool {
		return strings.Contains(p.Command, " serve ") || !strings.Contains(p.Command, word)
	})
}

// An unmodified script gets a GPU. When its worker is preempted, Ray reruns the task without using its only retry,
// which is still available when the task's process is killed later.
func TestRay(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	w := newRay(t, &harness.Server{GPUs: "1xH100-80GB"}, 5*time.Minute)
	stubborn, err := os.ReadFile("../../../testdata/ray/stubborn.py")
	harness.Must(t, err)
	ended, output := w.run(string(stubborn), "--grace", "2s")
	w.awaitLines("began", 1)
	worker := w.worker("ray")
	if _, err := w.api.Act(w.ctx, worker.ID, "preempt"); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err == nil || err.Error() != "exit status 7" || !strings.Contains(output.String(), "all done") {
		t.Errorf("the script ended with %v, and printed:\n%s", err, output.String())
	}
	w.awaitCleanup()
	if x, err := w.api.Task(w.ctx, worker.ID); err != nil || x.Preempted != 1 {
		t.Errorf("the worker was preempted %d times, %v; want once", x.Preempted, err)
	}
}
