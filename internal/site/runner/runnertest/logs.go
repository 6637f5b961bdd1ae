package runnertest

import (
	"io"
	"os"

	"github.com/gpupool/gpupool/internal/site/runner"
)

func (s *suite) log(id runner.ID, o runner.LogOptions) runner.Log {
	s.Helper()
	l, err := s.r.Logs(s.ctx, id, o)
	s.must(err)
	return l
}

func (s *suite) readAll(r io.Reader) string {
	s.Helper()
	b, err := io.ReadAll(r)
	s.must(err)
	return string(b)
}

func (s *suite) readLog(id runner.ID, o runner.LogOptions) string {
	s.Helper()
	l := s.log(id, o)
	defer l.Close()
	return s.readAll(l)
}

// expectText reads exactly that text.
func (s *suite) expectText(r io.Reader, want string) {
	s.Helper()
	if got := s.readAll(io.LimitReader(r, int64(len(want)))); got != want {
		s.Fatalf("read %q, want %q", got, want)
	}
}

func testLogs(s *suite) {
	id := s.start("for i in 1 2 3 4 5; do echo line $i; done; echo oops >&2")
	s.wait(id)
	s.must(s.r.Forget(s.ctx, id))
	for _, x := range []struct {
		o    runner.LogOptions
		want string
	}{
		{runner.LogOptions{}, "line 1\nline 2\nline 3\nline 4\nline 5\noops\n"},
		{runner.LogOptions{Tail: 2}, "line 5\noops\n"},
		{runner.LogOptions{Tail: 100}, "line 1\nline 2\nline 3\nline 4\nline 5\noops\n"},
		{runner.LogOptions{Follow: true, Tail: 1}, "oops\n"},
	} {
		if got := s.readLog(id, x.o); got != x.want {
			s.Errorf("%+v: got %q, want %q", x.o, got, x.want)
		}
	}
	id = s.start("true")
	s.wait(id)
	if got := s.readLog(id, runner.LogOptions{Follow: true}); got != "" {
		s.Errorf("a silent member printed %q", got)
	}
}

func testFollowLogs(s *suite) {
	gate := s.path("gate")
	id := s.start("echo first; while [ ! -e " + gate + " ]; do sleep 0.02; done; echo last; exit 2")
	r := s.log(id, runner.LogOptions{Follow: true})
	defer r.Close()
	s.expectText(r, "first\n")
	s.must(os.WriteFile(gate, nil, 0o600))
	if rest := s.readAll(r); rest != "last\n" {
		s.Fatalf("followed %q after the first line", rest)
	}
	s.expectExit(id, 2, "")
	// Close ends a follow.
	id = s.start("echo here; sleep 1000")
	r = s.log(id, runner.LogOptions{Follow: true})
	s.expectText(r, "here\n")
	s.must(r.Close())
	if _, err := r.Read(make([]byte, 1)); err == nil {
		s.Fatal("a closed follow still reads")
	}
}

func testLargeOutput(s *suite) {
	id := s.start("i=0; while [ $i -lt 40 ]; do head -c 100000 /dev/zero; i=$((i+1)); done; exit 6")
	s.expectExit(id, 6, "")
}
