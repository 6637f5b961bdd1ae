package local

import (
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"charm.land/cvt"
	"github.com/charmbracelet/x/ansi"
	"github.com/creack/pty"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// terminal runs a program in a terminal emulator.
type terminal struct {
	t      *testing.T
	pty    *os.File
	screen *cvt.SafeEmulator
	done   chan error
}

func inTerminal(t *testing.T, cmd *exec.Cmd) *terminal {
	t.Helper()
	f, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 24, Cols: 80})
	if err != nil {
		t.Fatal(err)
	}
	x := &terminal{t: t, pty: f, screen: cvt.NewSafeEmulator(80, 24), done: make(chan error, 1)}
	go io.Copy(f, x.screen) //nolint:errcheck // Replies to terminal queries. It is not stopped, because closing the screen would race with it.
	go func() {
		io.Copy(x.screen, f) //nolint:errcheck // the end of a terminal is an error
		x.done <- cmd.Wait()
	}()
	t.Cleanup(func() {
		cmd.Process.Kill() //nolint:errcheck // it may be gone already
		f.Close()          //nolint:errcheck // only read
	})
	return x
}

// waitFor waits until the screen contains all of want.
func (x *terminal) waitFor(want ...string) {
	x.t.Helper()
	var text string
	shown := harness.Poll(x.t.Context(), func() bool {
		text = ansi.Strip(x.screen.Render())
		return !slices.ContainsFunc(want, func(w string) bool { return !strings.Contains(text, w) })
	})
	if !shown {
		x.t.Fatalf("the terminal does not show all of %q:\n%s", want, text)
	}
}

// press types keys, and waits until the screen contains all of want.
func (x *terminal) press(keys string, want ...string) {
	x.t.Helper()
	if _, err := x.pty.WriteString(keys); err != nil {
		x.t.Fatal(err)
	}
	x.waitFor(want...)
}

func (x *terminal) resize(rows, cols uint16) {
	x.t.Helper()
	x.screen.Resize(int(cols), int(rows))
	if err := pty.Setsize(x.pty, &pty.Winsize{Rows: rows, Cols: cols}); err != nil {
		x.t.Fatal(err)
	}
}

// TestTop runs top against a real server: it opens and cancels a task, and reconnects after a restart.
func TestTop(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := harness.Serve(t, "2xH100-80GB")
	api := s.Ready(t.Context())
	cmd := exec.Command(harness.Binary(t), "top", "--data", s.Data)
	cmd.Env = append(os.Environ(), "TERM=xterm", "NO_COLOR=1")
	x := inTerminal(t, cmd)

	x.waitFor("[3 Tasks]", "no matching tasks", "? help  q quit")
	spec := apitype.TaskSpec{Name: "notebook", GPUs: "1/7", Command: []string{"sh", "-c", "echo hello from $GPUPOOL_TASK; exec sleep 1000"}}
	if _, err := api.Submit(t.Context(), spec, ""); err != nil {
		t.Fatal(err)
	}
	x.waitFor("> 1     default  notebook  1/7 GPU  running", "1 running")
	x.press("2", "fake-0001", "[······a·]", "a=default/1 1g.10g") // The last letter is truncated once utilisation is shown.
	x.press("5", "submitted as notebook", "is running")
	x.press("3", "[3 Tasks]")
	x.press("\r", "task 1 of default (running)", "Events", "placed on 1g.10gb")
	x.press("G", "hello from 1")
	x.press("\x1b", "AGE")
	x.press("c", "cancel task 1 of default (notebook)? y/n")
	x.press("y", "task 1 is being cancelled")
	x.waitFor("0 running")
	if got, err := api.WaitTask(t.Context(), 1, time.Minute); err != nil || got.State != "cancelled" {
		t.Errorf("after y the task is %s, %v", got.State, err)
	}

	s.StopWith(syscall.SIGTERM)
	x.waitFor("NOT CONNECTED", "retrying", "cannot reach gpupool")
	s.Start()
	s.Ready(t.Context())
	x.waitFor("reconnected")
	// The header drops the server's address when it does not fit, and a temporary path has no fixed length.
	x.resize(30, uint16(120+len(s.Data)))
	x.waitFor("gpupool.sock (admin)", "0 queued")
	x.press("1", "[1 Pools]", "dynamic")
	x.press("q")
	if err := <-x.done; err != nil {
		t.Errorf("q: %v", err)
	}
}
