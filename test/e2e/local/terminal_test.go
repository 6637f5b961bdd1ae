package local

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"

	"github.com/gpupool/gpupool/test/harness"
)

// An interactive shell has a working terminal, and survives the loss of its client and of the server.
func TestTerminal(t *testing.T) {
	t.Parallel()
	s, ctx := harness.Serve(t, "1xH100-80GB"), t.Context()
	u := s.Terminal(ctx, t, harness.Binary(t), "run", "-it", "--gpus", "1", "-e", "PS1=ready> ", "sh")
	u.Expect("ready> ")
	u.Type("stty size; echo $TERM\n")
	u.Expect("31 101\r\nxterm\r\n")
	if err := pty.Setsize(u.TTY, &pty.Winsize{Cols: 60, Rows: 20}); err != nil {
		t.Fatal(err)
	}
	u.Type("until [ \"$(stty size)\" = '20 60' ]; do sleep 0.02; done; echo re''sized\n")
	u.Expect("resized")
	u.Expect("ready> ")
	u.Type("sh -c 'echo sle''eps; exec sleep 1000'\n") // Ctrl-C ends the program, not the shell
	u.Expect("sleeps")
	u.Type("\x03")
	u.Expect("ready> ")
	u.Type("sh -c 'echo sto''ps; kill -TSTP $$; echo go''es on'\n")
	u.Expect("stops")
	u.Expect("ready> ")
	u.Type("jobs; x=4''2; fg\n")
	u.Expect("topped")
	u.Expect("goes on")

	// The shell survives a killed client.
	u.Cmd.Process.Kill() //nolint:errcheck // it runs
	u.Cmd.Wait()         //nolint:errcheck // killed
	u = s.Terminal(ctx, t, harness.Binary(t), "attach", "1")
	u.Type("echo x is $x\n")
	u.Expect("x is 42")

	// The server is killed and comes back.
	s.StopWith(syscall.SIGKILL)
	u.Expect("waiting for the server")
	s.Start()
	s.Ready(ctx)
	u.Type("echo sti''ll $x\n")
	u.Expect("still 42")

	// Detach and reattach.
	u.Type("\x10\x11")
	u.Expect("detached from task 1")
	u.ExpectExit(0)
	u = s.Terminal(ctx, t, harness.Binary(t), "attach", "1")
	u.Type("exit 7\n")
	u.ExpectExit(7)
}

func TestClosedTerminalWithdrawsOnlyAQueuedTask(t *testing.T) {
	t.Parallel()
	s, ctx := harness.Serve(t, "1xH100-80GB"), t.Context()
	running := s.Terminal(ctx, t, harness.Binary(t), "run", "-it", "-e", "PS1=ready> ", "sh")
	running.Expect("ready> ")
	queued := s.Terminal(ctx, t, harness.Binary(t), "run", "-it", "sh")
	queued.Expect("is queued")
	for _, u := range []*harness.Terminal{queued, running} {
		harness.Must(t, u.Cmd.Process.Signal(syscall.SIGHUP))
		_ = u.Cmd.Wait() // The tasks' states tell.
	}
	for id, want := range map[uint64]string{1: "running", 2: "cancelled"} {
		if task, err := s.Ready(ctx).Task(ctx, id); err != nil || task.State != want {
			t.Errorf("task %d is %s (%v), want %s", id, task.State, err, want)
		}
	}
}

// lease run does not take the terminal when it runs in the background, and returns it afterwards.
func TestLeaseTerminal(t *testing.T) {
	t.Parallel()
	s, ctx := harness.Serve(t, "1xH100-80GB"), t.Context()
	u := s.Terminal(ctx, t, "sh", "-c", `set -m; "$0" lease run cat & wait; read x; echo got $x
		"$0" lease run sh -c 'read y; echo has $y'; read z; echo again $z`, harness.Binary(t))
	for _, prefix := range []string{"got", "has", "again"} {
		u.Type("it\n")
		u.Expect(prefix + " it")
	}
	u.ExpectExit(0)
}

// A task keeps running while the server is down, and loses neither input nor output.
func TestRunOverRestart(t *testing.T) {
	t.Parallel()
	s, ctx := harness.Serve(t, "1xH100-80GB"), t.Context()
	gate := filepath.Join(t.TempDir(), "gate")
	cmd, out, errs := harness.Capture(s.Command(ctx, "run", "sh", "-c", "cat; echo begins; while [ ! -e "+gate+" ]; do sleep 0.02; done; echo apart >&2; echo ends; exit 3"))
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	fmt.Fprintln(in, "before")
	harness.Until(ctx, t, "the task prints its first line", func() bool { return strings.Contains(out.String(), "before\n") })
	s.StopWith(syscall.SIGKILL)
	harness.Until(ctx, t, "the client reports the lost connection", func() bool { return strings.Contains(errs.String(), "waiting for the server") })
	fmt.Fprintln(in, "meanwhile")
	in.Close() //nolint:errcheck // as above
	if err := os.WriteFile(gate, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s.Start()
	s.Ready(ctx)
	cmd.Wait() //nolint:errcheck // the exit code is checked
	if want := "before\nmeanwhile\nbegins\nends\n"; out.String() != want || cmd.ProcessState.ExitCode() != 3 || !strings.HasSuffix(errs.String(), "apart\n") || strings.Contains(errs.String(), "cancelling") {
		t.Errorf("exit code %d, want 3; stdout %q, want %q; stderr %s", cmd.ProcessState.ExitCode(), out.String(), want, errs.String())
	}
}

// SIGINT reaches the task exactly once, even if it arrives twice (as from timeout and make) or while the server is
// down.
func TestInterrupted(t *testing.T) {
	t.Parallel()
	s, ctx := harness.Serve(t, "1xH100-80GB"), t.Context()
	const script = "trap 'n=$((n+1)); echo heard $n' INT; echo ready; until [ \"$n\" ]; do sleep 0.02; done; sleep 0.2; exit 9"
	for _, serverDown := range []bool{false, true} {
		cmd, out, errs := harness.Capture(s.Command(ctx, "run", "sh", "-c", script))
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		harness.Until(ctx, t, "it is ready", func() bool { return out.String() == "ready\n" })
		if serverDown {
			s.StopWith(syscall.SIGKILL)
		}
		for range 2 {
			cmd.Process.Signal(syscall.SIGINT) //nolint:errcheck // it runs
		}
		if serverDown {
			harness.Until(ctx, t, "the client reports the lost connection", func() bool { return strings.Contains(errs.String(), "waiting for the server") })
			s.Start()
			s.Ready(ctx)
		}
		cmd.Wait() //nolint:errcheck // the exit code is checked
		if out.String() != "ready\nheard 1\n" || cmd.ProcessState.ExitCode() != 9 {
			t.Errorf("server down %t: exit code %d, want 9; stdout %q; stderr %s", serverDown, cmd.ProcessState.ExitCode(), out.String(), errs.String())
		}
	}
	cmd, out, errs := harness.Capture(s.Command(ctx, "run", "--gpus", "0", "sh", "-c", "echo runs; exec sleep 1000")) // the GPU may not be free again yet
	attach, seen, _ := harness.Capture(s.Command(ctx, "attach", "3"))
	for i, c := range []*exec.Cmd{cmd, attach} {
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		harness.Until(ctx, t, "it runs", func() bool { return []*harness.Buffer{out, seen}[i].String() == "runs\n" })
	}
	attach.Process.Signal(syscall.SIGINT)                     //nolint:errcheck // it runs
	if attach.Wait(); attach.ProcessState.ExitCode() != 130 { //nolint:errcheck // the exit code is checked
		t.Errorf("attach: exit code %d, want 130 as after SIGINT", attach.ProcessState.ExitCode())
	}
	cmd.Process.Signal(syscall.SIGTERM)                                        //nolint:errcheck // it runs
	if cmd.Wait(); cmd.ProcessState.ExitCode() != 143 || errs.String() != "" { //nolint:errcheck // the exit code is checked
		t.Errorf("exit code %d, want 143 as after SIGTERM, and nothing printed; got %s", cmd.ProcessState.ExitCode(), errs.String())
	}
}

// TestHintAtTerminal: only a program that reads its input under plain run gets the hint.
func TestHintAtTerminal(t *testing.T) {
	t.Parallel()
	s, ctx := harness.Serve(t, "1xH100-80GB"), t.Context()
	u := s.Terminal(ctx, t, harness.Binary(t), "run", "--gpus", "0", "sh", "-c", "read answer")
	u.Expect("use gpupool run -it")
	u.ExpectExit(1)
	u = s.Terminal(ctx, t, "sh", "-c", `"$0" run --gpus 0 true; "$0" run --gpus 0 cat </dev/null; echo finished`, harness.Binary(t))
	u.Expect("finished")
	if u.ExpectExit(0); strings.Contains(u.Screen.String(), "run -it") {
		t.Errorf("a hint without cause: %s", u.Screen.String())
	}
}
