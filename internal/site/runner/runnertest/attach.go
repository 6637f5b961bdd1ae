package runnertest

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func (s *suite) attach(id runner.ID) runner.Input {
	s.Helper()
	in, err := s.r.Input(s.ctx, id)
	s.must(err)
	return in
}

// mustUnlessExited is like must, but accepts ErrNotRunning. Use it for a request that makes the member exit, because
// the member may be gone before the response is sent.
func (s *suite) mustUnlessExited(err error) {
	s.Helper()
	if !errors.Is(err, runner.ErrNotRunning) {
		s.must(err)
	}
}

func (s *suite) write(w io.Writer, text string) {
	s.Helper()
	_, err := io.WriteString(w, text)
	s.must(err)
}

// output is a member's standard output so far.
func (s *suite) output(id runner.ID) string {
	s.Helper()
	out, _ := s.streams(id, runner.LogOptions{})
	return out
}

// streams returns a member's standard output and standard error, and checks that the offsets have no gaps.
func (s *suite) streams(id runner.ID, o runner.LogOptions) (out, errOut string) {
	s.Helper()
	l := s.log(id, o)
	defer l.Close()
	buf := make([]byte, 7)
	next := o.From
	for {
		n, e := l.Read(buf)
		if errors.Is(e, io.EOF) {
			return out, errOut
		}
		s.must(e)
		at, stderr := l.LastReadPosition()
		if at != next && o.Tail == 0 && o.TailBytes == 0 {
			s.Fatalf("byte %d follows byte %d", at, next)
		}
		next = at + int64(n)
		if stderr {
			errOut += string(buf[:n])
		} else {
			out += string(buf[:n])
		}
	}
}

// Standard output and standard error stay separate, from any starting offset.
func testSeparateStderr(s *suite) {
	id := s.start("for i in 1 2 3; do echo out $i; sleep 0.02; echo err $i >&2; sleep 0.02; done",
		func(x *runner.Spec) { x.SeparateStderr = true })
	out, errOut := s.streams(id, runner.LogOptions{Follow: true})
	if out != "out 1\nout 2\nout 3\n" || errOut != "err 1\nerr 2\nerr 3\n" {
		s.Errorf("got %q and %q", out, errOut)
	}
	allOut := out
	allErr := errOut
	isLastBytes := func(n int) bool { // The two streams may have been interleaved in any order.
		return len(out)+len(errOut) == n && strings.HasSuffix(allOut, out) && strings.HasSuffix(allErr, errOut)
	}
	out, errOut = s.streams(id, runner.LogOptions{From: 15})
	if !isLastBytes(len(allOut) + len(allErr) - 15) {
		s.Errorf("from byte 15 on it is %q and %q", out, errOut)
	}
	out, errOut = s.streams(id, runner.LogOptions{TailBytes: 8})
	if !isLastBytes(8) {
		s.Errorf("the last 8 bytes are %q and %q", out, errOut)
	}
}

// Standard input accepts successive connections, and tells each the offset at which to resume.
func testInput(s *suite) {
	id := s.start("wc -c; exit 3", func(x *runner.Spec) { x.Stdin = true })
	sent := int64(0)
	for i := range 3 {
		in := s.attach(id)
		if n, ended := in.BytesWritten(); n != sent || ended {
			s.Fatalf("connection %d finds %d bytes taken, ended %t; want %d", i, n, ended, sent)
		}
		n, err := in.Write(make([]byte, 100_000+i))
		s.must(err)
		sent += int64(n)
		if i == 2 {
			s.mustUnlessExited(in.End(s.ctx))
		}
		s.must(in.Close())
		s.r = s.open() // Simulate a restart of the server.
	}
	s.expectExit(id, 3, "")
	if out := s.output(id); strings.TrimSpace(out) != "300003" {
		s.Errorf("it read %q bytes, want 300003", out)
	}
	if _, err := s.r.Input(s.ctx, id); !errors.Is(err, runner.ErrNotRunning) {
		s.Errorf("input to an exited member: %v", err)
	}
	id = s.start("cat; exec sleep 1000")
	if _, err := s.r.Input(s.ctx, id); err == nil {
		s.Error("Input succeeded for a member without standard input")
	}
}

// A terminal has the requested size, can be resized, and turns Ctrl-C into SIGINT.
func testTerminal(s *suite) {
	const script = "becomes() { until [ \"$(stty size)\" = \"$1\" ]; do sleep 0.02; done 2>/dev/null; echo it is $1; }; " + // A container gets the size asynchronously.
		// Ctrl-C may interrupt a read. By default it would also discard pending output, and its echo could split a
		// line.
		"trap 'echo interrupted' INT; becomes '31 101'; stty noflsh -echo; echo ready > %s/ready; " +
		"until [ \"$x\" = two ]; do read x; done; becomes '12 55'; echo \"got $x\"; exit 4"
	id := s.start(fmt.Sprintf(script, s.dir),
		func(x *runner.Spec) { x.Terminal = work.Terminal{Cols: 101, Rows: 31} })
	s.awaitFile("ready")
	in := s.attach(id)
	defer in.Close()
	s.write(in, "\x03one\n")
	s.must(s.r.Resize(s.ctx, id, work.Terminal{Cols: 55, Rows: 12}))
	s.write(in, "two\n")
	s.expectExit(id, 4, "")
	out := s.output(id)
	for _, want := range []string{"it is 31 101\r\n", "interrupted\r\n", "it is 12 55\r\n", "got two\r\n"} {
		if !strings.Contains(out, want) {
			s.Errorf("the terminal shows %q, want %q in it", out, want)
		}
	}
}

// A forwarded signal is not followed by SIGKILL.
func testForwardSignal(s *suite) {
	id := s.startSleeper("trap 'echo heard; n=$((n+1)); [ $n = 2 ] && exit 9' INT")
	s.must(s.r.Signal(s.ctx, id, "INT"))
	s.eventually("it has received the signal", func() bool { return s.output(id) != "" })
	s.mustUnlessExited(s.r.Signal(s.ctx, id, "INT"))
	s.expectExit(id, 9, "")
	if err := s.r.Signal(s.ctx, id, "INT"); !errors.Is(err, runner.ErrNotRunning) {
		s.Errorf("a signal to an exited member: %v", err)
	}
	if err := s.r.Signal(s.ctx, id, "NONSENSE"); err == nil {
		s.Error("an unknown signal is passed on")
	}
}

// Dial connects only to ports on which the member itself listens.
func testDial(s *suite) {
	other, err := new(net.ListenConfig).Listen(s.ctx, "tcp", "127.0.0.1:0")
	s.must(err)
	defer other.Close()
	port := other.Addr().(*net.TCPAddr).Port
	// The member binds the port once the test releases it, and again after each connection.
	id := s.start(fmt.Sprintf("while :; do busybox nc -l -p %d -e echo hello; [ $? = 127 ] && exec sleep 1000; sleep 0.02; done", port))
	s.eventually("Dial reports that it does not listen", func() bool {
		_, err = s.r.Dial(s.ctx, id, port)
		return err != nil && strings.Contains(err.Error(), fmt.Sprint("port ", port))
	})
	if _, err := exec.LookPath("busybox"); err != nil {
		s.Skip("the rest needs busybox, for a program that listens")
	}
	s.must(other.Close())
	s.eventually("it listens", func() bool {
		c, err := s.r.Dial(s.ctx, id, port)
		if err != nil {
			return false
		}
		defer c.Close()
		return s.readAll(c) == "hello\n"
	})
}

// A stale input connection does not block a new one, and its data is not lost.
func testInputTakeover(s *suite) {
	id := s.start("cat", func(x *runner.Spec) { x.Stdin = true })
	old := s.attach(id)
	s.write(old, "one ")
	in := s.attach(id)
	if n, _ := in.BytesWritten(); n != 4 {
		s.Errorf("%d bytes were taken, want 4", n)
	}
	s.write(in, "two")
	s.mustUnlessExited(in.End(s.ctx))
	s.expectExit(id, 0, "")
	if out := s.output(id); out != "one two" {
		s.Errorf("it read %q", out)
	}
}
