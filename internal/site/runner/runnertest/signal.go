package runnertest

import (
	"os"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Every supported stop signal can be trapped. A shell cannot trap a signal that it inherits as ignored.
func testStopSignals(s *suite) {
	for _, name := range work.Signals() {
		id := s.startSleeper("trap 'exit 8' TERM INT HUP USR1 USR2; trap 'exit 7' " + name)
		s.stop(id, time.Hour, name)
		if x := s.wait(id); x.Code != 7 {
			s.Errorf("after SIG%s it exited with %+v, want code 7 from its handler", name, x)
		}
	}
	id := s.start("exec sleep 1000")
	if err := s.r.Stop(s.ctx, id, 0, "NONSENSE"); err == nil || !strings.Contains(err.Error(), "NONSENSE") {
		s.Errorf("an unknown signal got %v", err)
	}
}

// Only the chosen signal is sent during the grace period. A later Stop without a signal, as from a cancellation,
// sends SIGTERM.
func testStopSignalSentOnce(s *suite) {
	signalLog := s.path("heard")
	traps := func(onTerm string) string {
		return "trap 'echo USR1 >> " + signalLog + "' USR1; trap 'echo TERM >> " + signalLog + "; " + onTerm + "' TERM"
	}
	id := s.startSleeper(traps("true"))
	s.stop(id, time.Hour, "USR1")
	s.awaitFile("heard")
	s.stop(id, 300*time.Millisecond, "USR1") // This must not repeat the signal.
	s.expectExit(id, 137, "SIGKILL")
	if got := s.awaitFile("heard"); got != "USR1" {
		s.Errorf("it received %q, want only USR1 before the kill", got)
	}

	s.must(os.Remove(signalLog))
	id = s.startSleeper(traps("exit 9"))
	s.stop(id, time.Hour, "USR1")
	s.awaitFile("heard")
	// s.open returns a second runner on the same state, as after a server restart.
	s.must(s.open().Stop(s.ctx, id, time.Hour, ""))
	s.expectExit(id, 9, "")
}

// The chosen signal is also used after a server restart, and for a suspended program.
func testStopSignalAfterRestart(s *suite) {
	id := s.startSleeper("trap 'exit 7' USR1; trap 'exit 8' TERM")
	s.must(s.open().Stop(s.ctx, id, time.Hour, "USR1"))
	s.expectExit(id, 7, "")
	id = s.startSleeper("trap 'exit 7' USR1; trap 'exit 8' TERM")
	s.must(s.r.Suspend(s.ctx, id))
	s.stop(id, time.Hour, "USR1")
	s.expectExit(id, 7, "")
}
