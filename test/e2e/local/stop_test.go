//go:build linux && cgo

package local

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// saver needs its helper process, its output and more than micromamba's 3 s to write a checkpoint.
const saver = `import multiprocessing, os, signal, sys, time
def note(text):
    with open("notes", "a") as f: print(text, file=f)
def save(*_):
    note("signalled")
    time.sleep(3.5)
    print("saving\n" * 20000, flush=True)
    note("saved" if helper.is_alive() else "lost its helper")
    helper.kill()
    sys.exit(0)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
if os.path.exists("notes"):
    open("again", "w").close()
    time.sleep(600)
signal.signal(signal.SIGTERM, save)
helper = multiprocessing.get_context("fork").Process(target=time.sleep, args=[600])
helper.start()
note("ready")
time.sleep(600)
`

// stopAndCompare starts a program under a launcher and stops it. Its notes must then be the same as if it had run in a
// shell, and its user had sent it SIGTERM.
func stopAndCompare(t *testing.T, s *harness.Server, program, script, stop, want string, flags ...string) {
	dir := t.TempDir()
	harness.Must(t, os.WriteFile(dir+"/train.py", []byte(program), 0o600))
	notes := func() string {
		b, _ := os.ReadFile(dir + "/notes") // It is missing until the program is ready.
		return string(b)
	}
	args := append(append([]string{"run", "-d", "--grace", "5m"}, flags...), "bash", "-c", "cd "+dir+"; "+script+"; echo went on >>notes")
	id := strings.TrimSpace(s.Run(args...).Stdout)
	harness.Until(t.Context(), t, "the program is ready", func() bool { return notes() != "" })
	seconds := 0 // A time limit must be longer than the task has run.
	harness.Until(t.Context(), t, "the stop is accepted", func() bool {
		seconds += 2
		return s.Run(append(strings.Fields(strings.Replace(stop, "N", fmt.Sprint(seconds), 1)), id)...).Code == 0
	})
	harness.Until(t.Context(), t, "the program has written as much as in a shell, or has ended", func() bool {
		return len(notes()) >= len(want) || s.Run("wait", "--timeout", "300ms", id).Code != 124
	})
	harness.Until(t.Context(), t, "the attempt has ended, so that its launcher has had the chance to go on", func() bool {
		_, err := os.Stat(dir + "/again")
		return s.Run("wait", "--timeout", "300ms", id).Code != 124 || err == nil || strings.Contains(notes(), "resumed")
	})
	got := notes()
	s.Run("cancel", "--wait", id) // It may have ended.
	if got != want {
		t.Errorf("%s, stopped by %s: got %q, want %q\n%s", script, stop, got, want, s.Run("logs", id))
	}
}

// drawStops tries each launcher with a drawn way of stopping, with or without a terminal.
func drawStops(t *testing.T) {
	hosttest.RequirePrograms(t, "python3", "bash", "make")
	launchers := []string{"exec %s", "%s", "sh -c '%s; true'", "%s 2>&1 | tee log", "timeout 1h %s", "trap 'kill 0' EXIT; %s",
		"trap 'kill $!; exit' TERM; %s & wait", "setsid -w %s", "echo | xargs %s",
		`printf '%%s\n' '%s' 'echo went on >>notes' | xargs -I{} sh -c 'exec {}'`,
		`printf 'all:\n\t%s\n\techo went on >>notes\n' | make -f -`,
		`printf 'all:\n\t%s && echo went on >>notes\n' | make -j2 -f -`}
	for _, call := range []string{"os.system('%s')", "subprocess.run('%s'.split(), capture_output=True)",
		"signal.signal(15, signal.SIG_IGN); subprocess.run('%s'.split())"} {
		launchers = append(launchers, `python3 -c "import os, signal, subprocess; `+call+`; open('notes', 'a').write('went on')"`)
	}
	if _, err := exec.LookPath("micromamba"); err == nil {
		launchers = append(launchers, "mkdir -p env/conda-meta; micromamba run -p ./env %s")
	}
	stops := []string{"cancel", "task requeue", "task set --max-runtime Ns"}
	s, random := harness.Serve(t, "2x8xH100-80GB"), rand.New(rand.NewPCG(1, 2))
	var all sync.WaitGroup
	for i, launcher := range launchers {
		stop, flags := stops[random.IntN(len(stops))], []string{"-it"}[:random.IntN(2)]
		all.Go(func() {
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				stopAndCompare(t, s, saver, fmt.Sprintf(launcher, "python3 train.py"), stop, "ready\nsignalled\nsaved\n", flags...)
			})
		})
	}
	all.Wait()
}

// trainer goes on for twenty batches after the signal, which is more than its loaders have prefetched.
const trainer = `import os, signal, sys, time, torch
def note(text):
    with open("notes", "a") as f: print(text, file=f)
if __name__ == "__main__":
    model, stop = torch.nn.Linear(1, 1), []
    if os.path.exists("checkpoint"):
        model.load_state_dict(torch.load("checkpoint"))
        note("resumed")
        time.sleep(600)
    signal.signal(signal.SIGTERM, lambda *_: stop.append(step + 20))
    for step, x in enumerate(torch.utils.data.DataLoader(range(10**6), num_workers=2, multiprocessing_context=sys.argv[1])):
        model(x.float()).backward()
        time.sleep(0.05)
        if step == 2: note("ready")
        if step in stop: break
    torch.save(model.state_dict(), "checkpoint")
    note("saved")
`

// TestLightningLoaders preempts real PyTorch with two data loaders under a script.
func TestLightningLoaders(t *testing.T) {
	python := hosttest.Lightning(t)[0]
	s := harness.Serve(t, "1xH100-80GB")
	for _, script := range []string{
		python + " train.py spawn | tee log",
		filepath.Dir(python) + "/torchrun --standalone --local-addr 127.0.0.1 train.py fork",
	} {
		stopAndCompare(t, s, trainer, script, "task requeue", "ready\nsaved\nresumed\n")
	}
}

func TestCancellingManyStartsNone(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"--all --tenant default", "1 2 3 4 5 6 7 8", "--array one two"} {
		s := harness.Serve(t, "2xH100-80GB")
		s.MustRun("run", "-d", "--name", "one", "--array", "1-4%1", "sleep", "600")
		s.MustRun("run", "-d", "--name", "two", "--array", "1-4", "sleep", "600")
		s.MustRun(strings.Fields("cancel --wait " + args)...)
		for _, id := range []uint64{2, 3, 4, 6, 7, 8} {
			if task, err := s.Ready(t.Context()).Task(t.Context(), id); err != nil || task.Epoch != 0 || task.State != "cancelled" {
				t.Errorf("cancel %s: task %d is %s after %d starts, %v", args, id, task.State, task.Epoch, err)
			}
		}
	}
}

func TestCancellingASweepByNameSaysWhatRemains(t *testing.T) {
	t.Parallel()
	s := harness.Serve(t, "1xH100-80GB")
	s.MustRun("run", "-d", "--name", "sweep", "--array", "1-5", "sleep", "600")
	s.MustRun("cancel", "5")
	for code := range 2 { // The second time, the first task has already ended.
		if got := s.Run("cancel", "--wait", "sweep"); got.Code != code || !strings.Contains(got.Output(), "3 tasks of its array continue: --array") {
			t.Error(got)
		}
	}
}
