package endpoint

import (
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// followPauseChecks gives an engine the stored verdicts on its revision, and reports whether they have changed.
func (l *workerLink) followPauseChecks(s *engineSlot) (changed bool) {
	m := l.e.modelOf(s.ReplicaName)
	if m == nil || m.Launching.Launch != s.Launch { // An engine of an earlier revision keeps those that it has.
		return false
	}
	before := s.PauseChecks
	s.PauseChecks = m.Launching.AllPauseChecks.On(l.GPUKind)
	return !slices.Equal(before, s.PauseChecks)
}

// worstPauseCheck returns the worst result among a model's engines. If none is ready, it returns the latest verdict.
func worstPauseCheck(m *resolve.Model, workers []*workerLink) (worst protocol.PauseCheck) {
	badness := func(c protocol.PauseCheck) int {
		if i := slices.Index(apitype.PauseResults(), c.Result); i >= 0 {
			return len(apitype.PauseResults()) - i
		}
		return 0
	}
	for _, l := range workers {
		for _, s := range l.report.Engines {
			if event.ModelOf(s.ReplicaName) == m.Name && badness(s.PauseCheck) > badness(worst) {
				worst = s.PauseCheck
			}
		}
	}
	if worst.Result == "" && len(m.Launching.AllPauseChecks) > 0 && !m.Launching.NoSleep {
		return m.Launching.AllPauseChecks[len(m.Launching.AllPauseChecks)-1]
	}
	return worst
}

// describePause returns a sentence about a result, or "" if there is none.
func describePause(c protocol.PauseCheck) string {
	switch c.Result {
	case apitype.PausePending:
		return "Its pause is checked at its first sleep and wake; until then, a swap waits for its running requests."
	case apitype.PausePassed:
		return "Its pause has passed the check."
	case apitype.PauseUnchecked:
		return "Its pause is used unchecked, because " + c.Why + "."
	case apitype.PauseFailed:
		return "Its pause has failed the check, so it sleeps only between requests and without the host cache: " + c.Why + "."
	}
	return ""
}
