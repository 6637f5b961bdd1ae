package runnertest

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// begin starts a member as told.
func (s *suite) begin(t *testing.T, script string, change func(*runner.Spec)) runner.ID {
	t.Helper()
	x := s.spec(script)
	change(&x)
	must(t, s.r.Start(s.ctx, x))
	return x.ID
}

// streams reads what a member says, and what of it is standard error.
func (s *suite) streams(t *testing.T, id runner.ID, o runner.LogOptions) (out, err string) {
	t.Helper()
	l, e := s.r.Logs(s.ctx, id, o)
	must(t, e)
	defer l.Close()
	buf, next := make([]byte, 7), o.From
	for {
		n, e := l.Read(buf)
		if errors.Is(e, io.EOF) {
			return out, err
		}
		must(t, e)
		at, stderr := l.Last()
		if at != next && o.Tail == 0 && o.Last == 0 {
			t.Fatalf("byte %d follows byte %d", at, next)
		}
		if next = at + int64(n); stderr {
			err += string(buf[:n])
		} else {
			out += string(buf[:n])
		}
	}
}

// apart: standard output and standard error are told from each other, from whichever byte on.
func apart(t *testing.T, s *suite) {
	id := s.begin(t, "for i in 1 2 3; do echo out $i; sleep 0.02; echo err $i >&2; sleep 0.02; done", func(x *runner.Spec) { x.Split = true })
	out, err := s.streams(t, id, runner.LogOptions{Follow: true})
	if out != "out 1\nout 2\nout 3\n" || err != "err 1\nerr 2\nerr 3\n" {
		t.Errorf("got %q and %q", out, err)
	}
	allOut, allErr := out, err
	ends := func(n int) bool { // whichever of the two pipes was read first
		return len(out)+len(err) == n && strings.HasSuffix(allOut, out) && strings.HasSuffix(allErr, err)
	}
	if out, err = s.streams(t, id, runner.LogOptions{From: 15}); !ends(len(allOut) + len(allErr) - 15) {
		t.Errorf("from byte 15 on it is %q and %q", out, err)
	}
	if out, err = s.streams(t, id, runner.LogOptions{Last: 8}); !ends(8) {
		t.Errorf("the last 8 bytes are %q and %q", out, err)
	}
}

// input: a pipe takes input from one connection after another, and says where the next goes on.
func input(t *testing.T, s *suite) {
	id := s.begin(t, "wc -c; exit 3", func(x *runner.Spec) { x.Stdin = true })
	sent := int64(0)
	for i := range 3 {
		in, err := s.r.Input(s.ctx, id)
		must(t, err)
		if n, ended := in.Taken(); n != sent || ended {
			t.Fatalf("connection %d finds %d bytes taken, ended %t; want %d", i, n, ended, sent)
		}
		n, err := in.Write(make([]byte, 100_000+i))
		must(t, err)
		if sent += int64(n); i == 2 {
			must(t, in.End(s.ctx))
		}
		must(t, in.Close())
		s.r = s.open()
	}
	s.expect(t, id, 3, "")
	if out, _ := s.streams(t, id, runner.LogOptions{}); strings.TrimSpace(out) != "300003" {
		t.Errorf("it read %q bytes, want 300003", out)
	}
	if _, err := s.r.Input(s.ctx, id); !errors.Is(err, runner.ErrNotRunning) {
		t.Errorf("input of one that has ended: %v", err)
	}
	id = s.start(t, "cat; exec sleep 1000")
	if _, err := s.r.Input(s.ctx, id); err == nil {
		t.Error("a member without an input takes some")
	}
}

// terminal: a member on a terminal has its size, keys that interrupt, and a name of its own.
func terminal(t *testing.T, s *suite) {
	const script = "becomes() { until [ \"$(stty size)\" = \"$1\" ]; do sleep 0.02; done 2>/dev/null; echo it is $1; }; " + // a container hears of it later
		"trap 'echo interrupted' INT; becomes '31 101'; echo ready > %s/ready; read x; read x; becomes '12 55'; echo \"got $x\"; exit 4"
	id := s.begin(t, fmt.Sprintf(script, s.dir),
		func(x *runner.Spec) { x.Terminal = work.Terminal{Cols: 101, Rows: 31} })
	s.file(t, "ready")
	in, err := s.r.Input(s.ctx, id)
	must(t, err)
	defer in.Close()
	_, err = in.Write([]byte("\x03one\n"))
	must(t, err)
	must(t, s.r.Resize(s.ctx, id, work.Terminal{Cols: 55, Rows: 12}))
	_, err = in.Write([]byte("two\n"))
	must(t, err)
	s.expect(t, id, 4, "")
	out, _ := s.streams(t, id, runner.LogOptions{})
	for _, want := range []string{"it is 31 101\r\n", "interrupted\r\n", "it is 12 55\r\n", "got two\r\n"} {
		if !strings.Contains(out, want) {
			t.Errorf("the terminal shows %q, want %q in it", out, want)
		}
	}
}

// interrupts: a signal that is passed on ends nothing by itself.
func interrupts(t *testing.T, s *suite) {
	id := s.start(t, "trap 'echo heard; n=$((n+1)); [ $n = 2 ] && exit 9' INT; echo ready > "+s.dir+"/ready; while :; do sleep 0.02; done")
	s.file(t, "ready")
	must(t, s.r.Signal(s.ctx, id, "INT"))
	s.until(t, "it has heard the signal", func() bool { out, _ := s.streams(t, id, runner.LogOptions{}); return out != "" })
	must(t, s.r.Signal(s.ctx, id, "INT"))
	s.expect(t, id, 9, "")
	if err := s.r.Signal(s.ctx, id, "INT"); !errors.Is(err, runner.ErrNotRunning) {
		t.Errorf("a signal to one that has ended: %v", err)
	}
	if err := s.r.Signal(s.ctx, id, "NONSENSE"); err == nil {
		t.Error("an unknown signal is passed on")
	}
}

// beside: a program that is started beside sees what the member's sees, and ends with it.
func beside(t *testing.T, s *suite) {
	x := s.spec("echo ready > " + s.dir + "/ready; exec sleep 1000")
	x.Devices = []string{"GPU-1"}
	must(t, s.r.Start(s.ctx, x))
	s.file(t, "ready")
	p, err := s.r.Exec(s.ctx, x.ID, runner.Exec{Command: []string{"/bin/sh", "-c", "echo $CUDA_VISIBLE_DEVICES $MORE; cat; echo no >&2; exit 5"}, Env: []string{"MORE=more"}})
	must(t, err)
	_, err = io.WriteString(p.In, "input")
	must(t, err)
	must(t, p.In.Close())
	out, err := io.ReadAll(p.Out)
	must(t, err)
	bad, err := io.ReadAll(p.Err)
	must(t, err)
	exit, err := p.Wait()
	must(t, err)
	if string(out) != "GPU-1 more\ninput" || string(bad) != "no\n" || exit.Code != 5 {
		t.Errorf("it said %q and %q and ended with %+v", out, bad, exit)
	}
	p.Close()

	// On a terminal, hung up on by whoever leaves.
	p, err = s.r.Exec(s.ctx, x.ID, runner.Exec{Terminal: work.Terminal{Cols: 90, Rows: 20}, Command: []string{"/bin/sh", "-c", "trap 'echo gone > " + s.dir + "/gone; exit' HUP; stty size; while :; do sleep 0.02; done"}})
	must(t, err)
	size := make([]byte, 7)
	_, err = io.ReadFull(p.Out, size)
	must(t, err)
	if string(size) != "20 90\r\n" {
		t.Errorf("its terminal says %q", size)
	}
	p.Close()
	s.file(t, "gone")

	_, err = s.r.Exec(s.ctx, x.ID, runner.Exec{Command: []string{"/no/such"}})
	if no, is := errors.AsType[*runner.NotExecuted](err); s.hasNoInit() && (!is || no.Code != 127) {
		t.Errorf("a program that is not there: %v", err)
	}
	p, err = s.r.Exec(s.ctx, x.ID, runner.Exec{Command: []string{"/bin/sh", "-c", "echo; exec sleep 1000"}})
	must(t, err)
	defer p.Close()
	_, err = p.Out.Read(make([]byte, 1))
	must(t, err)
	must(t, s.r.Stop(s.ctx, x.ID, 0, ""))
	s.wait(t, x.ID)
	if _, err := s.r.Exec(s.ctx, x.ID, runner.Exec{Command: []string{"/bin/true"}}); !errors.Is(err, runner.ErrNotRunning) {
		t.Errorf("beside one that has ended: %v", err)
	}
}

// hasNoInit: what is not there is known before it is tried to be run.
func (s *suite) hasNoInit() bool {
	_, apart := s.r.(HostPIDs)
	return !apart
}

// connects: to a port that the member listens on, and to nobody else's.
func connects(t *testing.T, s *suite) {
	other, err := new(net.ListenConfig).Listen(s.ctx, "tcp", "127.0.0.1:0")
	must(t, err)
	defer other.Close()
	port := other.Addr().(*net.TCPAddr).Port //nolint:forcetypeassert // of that network
	// It listens itself once the other has gone, and again after each who came.
	id := s.start(t, fmt.Sprintf("while :; do busybox nc -l -p %d -e echo hello; [ $? = 127 ] && exec sleep 1000; sleep 0.02; done", port))
	s.until(t, "it says that it does not listen", func() bool {
		_, err = s.r.Dial(s.ctx, id, port)
		return err != nil && strings.Contains(err.Error(), fmt.Sprint("port ", port))
	})
	if _, err := exec.LookPath("busybox"); err != nil {
		t.Skip("the rest needs busybox, for a program that listens")
	}
	must(t, other.Close())
	s.until(t, "it listens", func() bool {
		c, err := s.r.Dial(s.ctx, id, port)
		if err != nil {
			return false
		}
		defer c.Close()
		b, err := io.ReadAll(c)
		must(t, err)
		return string(b) == "hello\n"
	})
}

// displaced: a connection that died without a word does not hold up the next one, and what it
// had sent is not lost.
func displaced(t *testing.T, s *suite) {
	id := s.begin(t, "cat", func(x *runner.Spec) { x.Stdin = true })
	old, err := s.r.Input(s.ctx, id)
	must(t, err)
	_, err = io.WriteString(old, "one ")
	must(t, err)
	in, err := s.r.Input(s.ctx, id)
	must(t, err)
	if n, _ := in.Taken(); n != 4 {
		t.Errorf("%d bytes were taken, want 4", n)
	}
	_, err = io.WriteString(in, "two")
	must(t, err)
	must(t, in.End(s.ctx))
	s.expect(t, id, 0, "")
	if out, _ := s.streams(t, id, runner.LogOptions{}); out != "one two" {
		t.Errorf("it read %q", out)
	}
}
