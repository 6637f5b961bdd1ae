package activity

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// eventually polls a condition. Its deadline only ends a test that hangs.
func eventually(t *testing.T, condition string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); time.Sleep(time.Millisecond) {
		if time.Since(start) > 2*time.Minute {
			t.Fatalf("timed out waiting until %s", condition)
		}
	}
}

// fixture watches a real cat process that holds a TCP and a Unix listener. The root of the program is the test
// process, so these tests must not be parallel.
type fixture struct {
	t         *testing.T
	watcher   *Watcher
	pid       int
	stdin     io.Writer
	tcp, unix net.Addr
	stateFile string
	reports   []string
}

func newFixture(t *testing.T) *fixture {
	if _, err := readSockets(os.Getpid(), true); err != nil {
		hosttest.SkipOptional(t, "sockets cannot be listed: "+err.Error())
	}
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	cmd := exec.Command("cat")
	listen := func(network, address string) net.Addr {
		l, err := config.Listen(t.Context(), network, address)
		must(t, err)
		file, err := l.(interface{ File() (*os.File, error) }).File()
		must(t, err)
		t.Cleanup(func() { must(t, l.Close(), file.Close()) })
		cmd.ExtraFiles = append(cmd.ExtraFiles, file)
		return l.Addr()
	}
	f := &fixture{t: t, tcp: listen("tcp", "127.0.0.1:0"), unix: listen("unix", ""), stateFile: filepath.Join(t.TempDir(), "polls.json")}
	var err error
	f.stdin, err = cmd.StdinPipe()
	must(t, err, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	f.pid = cmd.Process.Pid
	f.restart()
	return f
}

// restart replaces the watcher, as a new server does.
func (f *fixture) restart() {
	f.watcher = NewWatcher(f.t.Context(), slog.New(slog.DiscardHandler))
	f.watcher.sampling = true // The test takes the samples.
	f.watcher.Add(runner.ID{}, Target{
		Locate:     func() (int, string) { return os.Getpid(), f.stateFile },
		MayPark:    func() bool { return true },
		OnActivity: func(reason string) { f.reports = append(f.reports, reason) },
	}, true)
}

func (f *fixture) program() *program { return f.watcher.find(runner.ID{}) }

func (f *fixture) sample() {
	f.program().mu.Lock()
	f.watcher.sample(f.program(), socketCache{}, true)
	f.watcher.Wait()
}

func (f *fixture) park() {
	must(f.t, f.watcher.Suspend(runner.ID{}, func() error { return syscall.Kill(f.pid, syscall.SIGSTOP) }))
	eventually(f.t, "the program stops", func() bool { return proc.Stopped(f.pid) })
}

func (f *fixture) send(to net.Addr) {
	c, err := net.Dial(to.Network(), to.String())
	must(f.t, err)
	f.t.Cleanup(func() { _ = c.Close() })
	fmt.Fprint(c, "GET / HTTP/1.0\r\n\r\n")
}

func TestRequestWakesParkedProgram(t *testing.T) {
	for want, send := range map[string]func(*fixture){
		"a request to port": func(f *fixture) { f.send(f.tcp) },
		"input":             func(f *fixture) { fmt.Fprintln(f.stdin) },
		"a request to a Unix socket": func(f *fixture) {
			if !hasUnixDiag() {
				hosttest.SkipOptional(f.t, "the kernel module unix_diag")
			}
			f.send(f.unix)
		},
	} {
		t.Run(want, func(t *testing.T) {
			f := newFixture(t)
			f.park()
			f.sample()
			if len(f.reports) > 0 {
				t.Fatalf("got %q before any request", f.reports)
			}
			send(f)
			eventually(t, "it is reported", func() bool { f.sample(); return len(f.reports) > 0 })
			if !strings.HasPrefix(f.reports[0], want) {
				t.Errorf("got %q, want %q", f.reports, want)
			}
			must(t, f.watcher.Resume(runner.ID{}, func() error { return nil }))
			if _, err := os.Stat(f.stateFile); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("the state file remains after the resume: %v", err)
			}
		})
	}
}

// hasUnixDiag reports whether the kernel can list Unix sockets.
func hasUnixDiag() bool {
	fd, err := openDiag(os.Getpid())
	if err != nil {
		return false
	}
	defer unix.Close(fd) //nolint:errcheck // It is only read.
	request := [24]byte{unix.AF_UNIX}
	return dump(fd, request[:], func([]byte) {}) == nil
}

func TestRestartKeepsPollsAndRefreezes(t *testing.T) {
	f := newFixture(t)
	if proc.Stopped(f.pid) {
		t.Fatal("a running program without a state file was frozen")
	}
	f.program().polls = polls{{Port: 1, Size: 90, Last: time.Now(), Period: time.Hour}}
	f.park()
	proc.Signal(syscall.SIGCONT, f.pid) // The server dies while the process is thawed.
	f.restart()
	eventually(t, "the program is frozen again", func() bool { return proc.Stopped(f.pid) })
	if !f.program().polls.isPoll(time.Now(), request{port: 1, bytesPerSegment: 90}) {
		t.Error("the learned poll was lost")
	}
}

func TestPolledProcessIsThawedBriefly(t *testing.T) {
	f := newFixture(t)
	f.park()
	fmt.Fprintln(f.stdin)
	p := f.program()
	eventually(t, "the process reads its input", func() bool {
		p.wakeReason = ""
		p.sampledAt = time.Now()
		p.answerPolls(t.Context(), []int{f.pid})
		return unreadInput(f.pid) == 0
	})
	eventually(t, "the program is frozen again", func() bool { return proc.Stopped(f.pid) })
}

func TestOnlyTerminalsHaveKeystrokes(t *testing.T) {
	master, terminal, err := pty.Open()
	if err != nil {
		hosttest.SkipOptional(t, "pseudo-terminals")
	}
	defer master.Close()
	defer terminal.Close()
	file, err := os.Open("activity.go")
	must(t, err)
	defer file.Close()
	for stdin, want := range map[*os.File]bool{terminal: true, file: false} {
		cmd := exec.Command("sleep", "1000")
		cmd.Stdin = stdin
		must(t, cmd.Start())
		p := program{pids: []int{cmd.Process.Pid}, sampledAt: time.Now()}
		if used, unread := p.sampleUse(time.Now(), &sockets{}), unreadInput(cmd.Process.Pid); used != want || unread != 0 {
			t.Errorf("%s: in use %t with %d unread bytes, want %t and 0", stdin.Name(), used, unread, want)
		}
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
}

func TestTruncatedNetlinkMessages(t *testing.T) {
	var s sockets
	s.addTCP(make([]byte, 71))
	s.addUnix(make([]byte, 15))
	if value := attribute([]byte{200, 200, 0, 0}, 0); value != nil || len(s.tcp)+len(s.unix) > 0 {
		t.Errorf("got %v and %+v, want nothing", value, s)
	}
}
