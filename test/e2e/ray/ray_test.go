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

// rayWorld is a server with Ray beside it, as a user has it in a venv.
type rayWorld struct {
	*harness.Server
	api *client.Client
	ctx context.Context //nolint:containedctx // of the one test
	dir string          // of the user's files
}

// newRay starts a server with fake GPUs, and ends what a test leaves behind.
func newRay(t *testing.T, s *harness.Server, patience time.Duration) *rayWorld {
	t.Helper()
	path := hosttest.Ray(t)
	s.T, s.Data = t, t.TempDir()
	w := &rayWorld{Server: s, dir: t.TempDir()}
	s.Env = []string{"GPUPOOL_DATA=" + s.Data, "GPUPOOL_SERVER=", "GPUPOOL_TOKEN=", "RAY_ADDRESS=", "RAY_AUTH_TOKEN=", "RAY_USAGE_STATS_ENABLED=0"}
	w.first(path)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	w.ctx = ctx
	t.Cleanup(cancel)
	w.begin()
	return w
}

// first puts a folder of programs before all others.
func (w *rayWorld) first(dir string) {
	w.Env = append(w.Env, "PATH="+dir+string(os.PathListSeparator)+os.Getenv("PATH"))
}

// begin starts the server, for the first time or again.
func (w *rayWorld) begin() {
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

// run starts a script in the background. What it says is in the file that it returns.
func (w *rayWorld) run(script string, flags ...string) (ended <-chan error, said *harness.Buffer) {
	w.T.Helper()
	file := filepath.Join(w.dir, fmt.Sprintf("script%d.py", len(flags)))
	if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
		w.T.Fatal(err)
	}
	said = &harness.Buffer{}
	cmd := exec.CommandContext(w.ctx, harness.Binary(w.T), append(append([]string{"ray", "run"}, flags...), "python3", file)...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = w.dir, append(os.Environ(), w.Env...), said, said
	if err := cmd.Start(); err != nil {
		w.T.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	w.T.Cleanup(func() {
		if w.T.Failed() {
			w.T.Logf("%s said:\n%s", file, said.String())
		}
	})
	return done, said
}

// lines waits until a file of the user has so many lines.
func (w *rayWorld) lines(name string, n int) {
	w.T.Helper()
	written := harness.Poll(w.ctx, func() bool {
		b, _ := os.ReadFile(filepath.Join(w.dir, name)) // It may not exist yet.
		return strings.Count(string(b), "\n") >= n
	})
	if !written {
		w.T.Fatalf("%s has no %d lines yet; tasks: %v", name, n, w.tasks())
	}
}

func (w *rayWorld) tasks(states ...string) (out []apitype.Task) {
	w.T.Helper()
	out, err := client.All(w.api.Tasks(context.WithoutCancel(w.ctx), client.TaskQuery{States: states}))
	if err != nil {
		w.T.Fatal(err)
	}
	return out
}

// worker is the first worker of a cluster that runs.
func (w *rayWorld) worker(cluster string) apitype.Task {
	w.T.Helper()
	for _, t := range w.tasks("running") {
		if t.Name == cluster+" worker" {
			return t
		}
	}
	w.T.Fatalf("no worker runs: %v", w.tasks())
	return apitype.Task{}
}

// clean waits until nothing of Ray is left: no task, no process, no file.
func (w *rayWorld) clean() {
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

// TestRay: a script that knows nothing of gpupool gets its GPU. That is taken back in the middle of its work, which
// Ray does again and does not count: the one retry that the task has is still there when its process is killed.
func TestRay(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	w := newRay(t, &harness.Server{GPUs: "1xH100-80GB"}, 5*time.Minute)
	stubborn, err := os.ReadFile("../../../testdata/ray/stubborn.py")
	harness.Must(t, err)
	ended, said := w.run(string(stubborn), "--grace", "2s")
	w.lines("began", 1)
	worker := w.worker("ray")
	if _, err := w.api.Act(w.ctx, worker.ID, "preempt"); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err == nil || err.Error() != "exit status 7" || !strings.Contains(said.String(), "all done") {
		t.Errorf("the script ended with %v, and said:\n%s", err, said.String())
	}
	w.clean()
	if x, err := w.api.Task(w.ctx, worker.ID); err != nil || x.Preempted != 1 {
		t.Errorf("the worker was sent back %d times, %v; want once", x.Preempted, err)
	}
}
