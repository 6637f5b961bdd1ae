package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// After an error or a restart it is not known how a program is. It keeps what it holds, and its
// site is asked again.

const (
	// maxUnclear is the longest pause between two tries: somebody may wait for the program's end.
	maxUnclear = time.Minute
	// maxResumes is how often a program that most likely runs is told again to go on. Where nothing
	// can be suspended, that fails every time.
	maxResumes = 4
)

// processUnclear keeps everything as it is: that a runner fails says nothing of the program.
func (e *Engine) processUnclear(ev ProcessUnclear) {
	l, p := e.member(ev.Owner)
	if l == nil || !l.mayRun(p) || p.Retry > e.now { // it is asked again soon, for all that is to be known
		return
	}
	tries := e.triedInVain(p) + 1
	e.emit(Unclear{l.owner(ev.Owner.Member), tries, e.now.Add(min(backoff(tries), maxUnclear)), ev.Err})
}

// askAgain asks for what was asked of a part in vain: that it is freed, how its member is,
// and that it ends.
func (e *Engine) askAgain(o work.Owner) {
	l, p := e.part(o)
	switch {
	case p.Phase == PhaseStopping:
		e.tell(l, o.Member, work.Stop)
	case l.mayRun(p):
		e.watchProgram(l, o.Member)
	}
	if p.Phase == PhaseFreeing || p.Phase == PhaseVacating {
		e.tell(l, o.Member, work.Free)
	}
}

// triedInVain is how often in a row a part was asked in vain just now.
func (e *Engine) triedInVain(p *Part) int {
	if e.now > p.Retry.Add(maxUnclear) { // that was another matter
		return 0
	}
	return p.Tries
}

// watchProgram asks how a program ends. One that is suspended by mistake never would.
func (e *Engine) watchProgram(l *Lease, i int) {
	e.tell(l, i, work.Watch)
	if l.mayBeSuspended(l.Parts[i]) {
		e.tell(l, i, work.Resume)
	}
}

// mayBeSuspended reports whether a program that should run has failed to park. If it was told
// twice, the second try may have worked, and the answer may have died with a server. Other programs
// are never told to go on: their user may have stopped them.
func (l *Lease) mayBeSuspended(p *Part) bool {
	return p.Phase == PhaseRunning && l.of.Stuck > 0 && len(p.Slices) > 0 && p.Slices[0].Mode == gpu.ModeWhole
}
