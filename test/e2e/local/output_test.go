//go:build linux

package local

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// pipeline runs a bash command in which $G is gpupool.
func pipeline(s *harness.Server, command string) harness.Result {
	cmd := exec.CommandContext(s.T.Context(), "bash", "-o", "pipefail", "-c", command)
	cmd.Env, cmd.Dir = s.Command(s.T.Context()).Env, s.T.TempDir()
	cmd.Env = append(cmd.Env, "G="+harness.Binary(s.T))
	return harness.Run(cmd)
}

// TestOutputIsWhole writes more than a log retains to a reader that pauses.
func TestOutputIsWhole(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := harness.Serve(t, "1xH100-80GB")
	const command = "seq 15000000"
	want := pipeline(s, command+" | cksum").OK(t)
	for _, run := range []string{"$G run ", "$G slurm srun "} {
		if got := pipeline(s, run+command+" | { sleep 3; cksum; }").OK(t); got != want {
			t.Errorf("%s: the checksum is %s, want %s", run, got, want)
		}
	}
	if got := pipeline(s, "$G run echo text >/dev/full"); got.Code == 0 || !strings.Contains(got.Stderr, "was lost") {
		t.Errorf("output that cannot be written: %s", got)
	}
}

// submitHung submits a task that blocks before its program is executed. A lease on the program's file blocks execve
// for 45 s, as a mount that hangs would (fcntl(2), "Leases"), and needs no privileges.
func submitHung(s *harness.Server, gpus string) (id string) {
	path := filepath.Join(s.T.TempDir(), "program")
	pipeline(s, "install /bin/sleep "+path).OK(s.T)
	id = strings.TrimSpace(s.MustRun("run", "-d", "--hold", "--gpus", gpus, path, "600"))
	f, err := os.Open(path)
	harness.Must(s.T, err)
	s.T.Cleanup(func() { _ = f.Close() })
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	harness.Must(s.T, err)
	s.MustRun("task", "release", id)
	return id
}

// TestSetupThatHangs: the task waits as it would in a shell, is not started again, and can be cancelled.
func TestSetupThatHangs(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := harness.Serve(t, "1xH100-80GB")
	api, id := s.Ready(t.Context()), submitHung(s, "1")
	harness.Until(t.Context(), t, "the task counts as running", func() bool {
		task, err := api.Task(t.Context(), 1)
		if err != nil || task.Failures > 0 || task.Terminal() {
			t.Fatalf("got %+v, %v", task, err)
		}
		return task.State == "running"
	})
	s.MustRun("cancel", id)
	s.MustRun("run", "true")
}

// BenchmarkOutput passes 2 GB through gpupool run and through a plain pipe.
func BenchmarkOutput(b *testing.B) {
	s := harness.Serve(b, "1xH100-80GB")
	for name, run := range map[string]string{"pipe": "", "run": "$G run "} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(2e9)
			for b.Loop() {
				if got := pipeline(s, run+"dd if=/dev/zero bs=100000 count=20000 status=none | wc -c").OK(b); got != "2000000000\n" {
					b.Fatalf("%s bytes arrived", got)
				}
			}
		})
	}
}
