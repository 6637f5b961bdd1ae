package harness

import (
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/creack/pty"
)

// Terminal is a program in a pseudo-terminal of 31 rows and 101 columns.
type Terminal struct {
	TTY    *os.File
	Cmd    *exec.Cmd
	Screen Buffer // everything that was printed

	t       testing.TB
	ctx     context.Context
	matched int // how much of Screen Expect has consumed
}

// Terminal starts any program in a terminal where gpupool talks to this server.
func (s *Server) Terminal(ctx context.Context, t testing.TB, program string, args ...string) *Terminal {
	t.Helper()
	term := &Terminal{t: t, ctx: ctx, Cmd: exec.Command(program, args...)}
	term.Cmd.Env = append(s.environ(), "TERM=xterm")
	var err error
	term.TTY, err = pty.StartWithSize(term.Cmd, &pty.Winsize{Cols: 101, Rows: 31})
	Must(t, err)
	t.Cleanup(func() {
		_ = term.Cmd.Process.Kill()
		_ = term.TTY.Close()
	})
	go io.Copy(&term.Screen, term.TTY) //nolint:errcheck // The end of a terminal is always an error.
	return term
}

// Expect waits for text that comes after the last text that was expected.
func (term *Terminal) Expect(text string) {
	term.t.Helper()
	if !Poll(term.ctx, func() bool { return strings.Contains(term.Screen.String()[term.matched:], text) }) {
		term.t.Fatalf("timed out waiting for %q on the terminal, which shows:\n%s", text, term.Screen.String())
	}
	term.matched += strings.Index(term.Screen.String()[term.matched:], text) + len(text)
}

// Type sends keys to the program.
func (term *Terminal) Type(keys string) {
	term.t.Helper()
	_, err := term.TTY.WriteString(keys)
	Must(term.t, err)
}

// ExpectExit waits for the program's end and checks its exit code.
func (term *Terminal) ExpectExit(code int) {
	term.t.Helper()
	if err := term.Cmd.Wait(); term.Cmd.ProcessState.ExitCode() != code {
		term.t.Errorf("got %v, want exit code %d; the terminal shows:\n%s", err, code, term.Screen.String())
	}
}
