package runnertest

import (
	"os"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// signals: whichever signal a task asked for reaches it, and it is given to it as to any
// program: a signal that is ignored when a shell begins can never be trapped by it.
func signals(s *suite) {
	for _, name := range work.Signals() {
		id := s.sleeper("trap 'exit 8' TERM INT HUP USR1 USR2; trap 'exit 7' " + name)
		s.stop(id, time.Hour, name)
		if x := s.wait(id); x.Code != 7 {
			s.Errorf("told by %s it ended with %+v, want what it does on that", name, x)
		}
	}
	id := s.start("exec sleep 1000")
	if err := s.r.Stop(s.ctx, id, 0, "NONSENSE"); err == nil || !strings.Contains(err.Error(), "NONSENSE") {
		s.Errorf("an unknown signal got %v", err)
	}
}

// signalOnly: within the grace nothing but the signal comes, and at its end the kill; a
// stop without a signal, as when its user cancels it meanwhile, is told by TERM.
func signalOnly(s *suite) {
	heard := s.path("heard")
	traps := func(onTerm string) string {
		return "trap 'echo USR1 >> " + heard + "' USR1; trap 'echo TERM >> " + heard + "; " + onTerm + "' TERM"
	}
	id := s.sleeper(traps("true"))
	s.stop(id, time.Hour, "USR1")
	s.file("heard")
	s.stop(id, 300*time.Millisecond, "USR1") // it is not told the same again
	s.expect(id, 137, "SIGKILL")
	if got := s.file("heard"); got != "USR1" {
		s.Errorf("it heard %q, want USR1 alone before the kill", got)
	}
	s.must(os.Remove(heard))
	id = s.sleeper(traps("exit 9"))
	s.stop(id, time.Hour, "USR1")
	s.file("heard")
	s.must(s.open().Stop(s.ctx, id, time.Hour, ""))
	s.expect(id, 9, "")
}

// signalLater: a stop that comes from another runner over the same place, as after a
// restart of the server, or while the member is suspended, is told by its signal too.
func signalLater(s *suite) {
	id := s.sleeper("trap 'exit 7' USR1; trap 'exit 8' TERM")
	s.must(s.open().Stop(s.ctx, id, time.Hour, "USR1"))
	s.expect(id, 7, "")
	id = s.sleeper("trap 'exit 7' USR1; trap 'exit 8' TERM")
	s.must(s.r.Suspend(s.ctx, id))
	s.stop(id, time.Hour, "USR1")
	s.expect(id, 7, "")
}
