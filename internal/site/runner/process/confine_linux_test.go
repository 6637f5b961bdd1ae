package process_test

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim"
)

// startScript starts a shell script, and returns a function that reads its output once that has a line.
func startScript(t *testing.T, r *process.Runner, s runner.Spec, script string) func() string {
	t.Helper()
	ctx := testContext(t)
	s.Command = []string{"/bin/sh", "-c", script}
	if err := r.Start(ctx, s); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = r.Stop(ctx, s.ID, 0, "")
		_, _ = r.Wait(ctx, s.ID)
	})
	return func() (text string) {
		eventually(ctx, t, "it has printed a line", func() bool {
			if log, err := r.Logs(ctx, s.ID, runner.LogOptions{}); err == nil {
				defer log.Close()
				b, _ := io.ReadAll(log)
				text = string(b)
			}
			return strings.HasSuffix(text, "\n")
		})
		return strings.TrimSpace(text)
	}
}

func TestTasksGetCoresOfTheirOwn(t *testing.T) {
	if runtime.NumCPU() < 2 {
		hosttest.SkipOptional(t, "two cores")
	}
	dir := t.TempDir()
	const script = `echo $(nproc) $(grep Cpus_allowed_list /proc/self/status); exec sleep 600`
	first := startScript(t, open(t, dir), runner.Spec{ID: runner.ID{Task: 1, Epoch: 1}, CPUMilli: 1000}, script)()
	afterRestart := startScript(t, open(t, dir), runner.Spec{ID: runner.ID{Task: 2, Epoch: 1}, CPUMilli: 1000}, script)()
	if !strings.HasPrefix(first, "1 ") || !strings.HasPrefix(afterRestart, "1 ") || first == afterRestart {
		t.Errorf("two tasks of one core each see %q and %q", first, afterRestart)
	}
}

func TestManyProcessesOverTheShareGoFirst(t *testing.T) {
	hosttest.Long(t)
	r, s := open(t, t.TempDir()), runner.Spec{ID: runner.ID{Task: 1, Epoch: 1}, HostMemoryShareMiB: 256}
	printed := startScript(t, r, s, `adj=$(cat /proc/self/oom_score_adj)
		for i in 1 2 3 4; do dd if=/dev/zero bs=80M count=1 2>/dev/null | sleep 600 & done; echo $$ $adj; wait`)()
	var pid, adj int
	if _, err := fmt.Sscan(printed, &pid, &adj); err != nil || adj < 500 {
		t.Fatalf("the task started with pid and oom_score_adj %q", printed)
	}
	eventually(testContext(t), t, "it is the first victim", func() bool {
		b, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/oom_score_adj")
		return string(b) == "1000\n"
	})
}

func TestShutdownIsAPreemption(t *testing.T) {
	dir := t.TempDir()
	r, s := open(t, dir), runner.Spec{ID: runner.ID{Task: 1, Epoch: 1}, Signal: "USR1", Grace: time.Hour, SignalLeaderOnly: true}
	output := startScript(t, r, s, `trap 'echo TERM' TERM; trap 'echo saved; exit 0' USR1; echo up; while :; do sleep 0.05; done`)
	output()
	if n, err := shim.Shutdown(testContext(t), dir); n != 1 || err != nil {
		t.Fatalf("Shutdown returned %d, %v", n, err)
	}
	if st, err := r.Status(s.ID); err != nil || st.Exit == nil || !st.Exit.KilledExternally || output() != "up\nsaved" {
		t.Errorf("after the shutdown: exit %+v, %v, output %q", st.Exit, err, output())
	}
}

// A Slurm job and a model worker get $GPUPOOL_SCRATCH. It is removed with their files, even after SIGKILL.
func TestRuntimeDirGoesWithTheTask(t *testing.T) {
	for name, args := range map[string][]string{"slurm job": {"slurm", "_job"}, "model worker": {"__worker"}} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			program, record := dir+"/gpupool", dir+"/scratch"
			script := `#!/bin/sh
cd "${GPUPOOL_SCRATCH:?}" && touch file && printf %s "$GPUPOOL_SCRATCH" > "$RECORD" && kill -KILL $$`
			if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
				t.Fatal(err)
			}
			ctx, r, id := testContext(t), open(t, dir), runner.ID{Task: 1, Epoch: 1}
			if err := r.Start(ctx, runner.Spec{ID: id, Command: append([]string{program}, args...), Env: []string{"RECORD=" + record}}); err != nil {
				t.Fatal(err)
			}
			st, err := r.Wait(ctx, id)
			if err != nil || st.Exit.Signal != "SIGKILL" || st.Exit.Used == nil || st.Exit.Used.MaxRSSKiB == 0 {
				t.Fatalf("the task ended as %+v, %v", st.Exit, err)
			}
			want := dir + "/1.1.0/task.run"
			if got, err := os.ReadFile(record); string(got) != want {
				t.Errorf("GPUPOOL_SCRATCH is %q, want %q: %v", got, want, err)
			}
			if _, err := os.Stat(want); !os.IsNotExist(err) {
				t.Errorf("its directory is left: %v", err)
			}
		})
	}
}
