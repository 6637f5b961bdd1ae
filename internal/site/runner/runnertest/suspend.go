package runnertest

import (
	"os"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// startCounter starts a member whose grandchild process forks and appends a byte to a file in a loop. count returns the
// file's size. The loop avoids renaming files, because on a busy disk a rename can block for longer than Suspend's
// timeout.
func (s *suite) startCounter() (id runner.ID, count func() int) {
	file := s.path("count")
	os.Remove(file) //nolint:errcheck // It exists only after an earlier counter.
	id = s.start("trap 'echo saved > " + s.dir + "/saved; kill $!; exit 0' TERM; (sh -c 'while :; do env echo; done > " + file + "' & wait) & wait")
	count = func() int {
		b, _ := os.ReadFile(file)
		return len(b)
	}
	s.eventually("the member counts", func() bool { return count() > 0 })
	return id, count
}

// eventually polls a condition until the suite's deadline.
func (s *suite) eventually(what string, done func() bool) {
	s.Helper()
	for !done() {
		if s.ctx.Err() != nil {
			s.Fatalf("timed out waiting until %s", what)
		}
		time.Sleep(time.Millisecond)
	}
}

func testSuspendAndResume(s *suite) {
	id, count := s.startCounter()
	for range 2 { // Suspend is idempotent.
		s.must(s.r.Suspend(s.ctx, id))
	}
	before := count()
	time.Sleep(50 * time.Millisecond) // On a slow machine this can miss a bug, but cannot fail falsely.
	if after := count(); after != before {
		s.Fatalf("it counted from %d to %d while it was suspended", before, after)
	}
	other := s.open() // as after a restart of the server
	for range 2 {
		s.must(other.Resume(s.ctx, id, nil, nil))
	}
	s.eventually("it counts again", func() bool { return count() != before })
}

func testStopSuspended(s *suite) {
	id, _ := s.startCounter()
	s.must(s.r.Suspend(s.ctx, id))
	s.stop(id, time.Minute, "")
	s.expectExit(id, 0, "")
	if _, err := os.Stat(s.path("saved")); err != nil {
		s.Errorf("it did not get its grace period: %v", err)
	}
	id, _ = s.startCounter()
	s.must(s.r.Suspend(s.ctx, id))
	s.stop(id, 0, "")
	s.wait(id)
}

func testSuspendExited(s *suite) {
	id := s.start("true")
	s.wait(id)
	if err := s.r.Suspend(s.ctx, id); err == nil {
		s.Error("a member that ended was suspended")
	}
	if err := s.r.Resume(s.ctx, runner.ID{Task: 99, Epoch: 1}, nil, nil); err == nil {
		s.Error("a member that is not known was resumed")
	}
}

// A member that forks constantly can be suspended at any point, including in vfork.
func testSuspendForking(s *suite) {
	id, count := s.startCounter()
	for range 40 {
		s.must(s.r.Suspend(s.ctx, id))
		before := count()
		s.must(s.r.Resume(s.ctx, id, nil, nil))
		s.eventually("it counts again", func() bool { return count() != before })
	}
}
