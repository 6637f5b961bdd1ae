package endpoint

import (
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestPauseVerdictIsStoredAndSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var learned protocol.PauseChecks
		m := testModel("m")
		f := newFixture(t, m)
		f.OnLearned = func(_ *resolve.Model, l catalog.LearnedMemory) { learned = l.PauseChecks }
		f.serveOne()
		s := awake()
		s.CanSleepMidRequest = true
		s.PauseCheck = protocol.PauseCheck{Result: apitype.PausePassed, Version: "1"}
		f.report(s)
		unittest.Equal(t, "learned", learned, protocol.PauseChecks{s.PauseCheck})
		m.Launching.AllPauseChecks = learned.With(protocol.PauseCheck{Result: apitype.PauseFailed, Version: "1", GPUKind: "another"})
		f.ReplaceModels(resolvetest.Complete(m))
		unittest.Equal(t, "sent", f.desired().Engines[0].PauseChecks, learned)
	})
}

func TestFailedPauseEndsTheHostCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.serveOne()
		s := awake()
		s.PauseCheck, s.OffloadMiB = protocol.PauseCheck{Result: apitype.PauseFailed, Why: "garbage"}, 1024
		f.report(s)
		status := f.status("m")
		unittest.Equal(t, "result, retiring, requests", []any{status.PauseCheck, status.Unloading, status.Running}, []any{apitype.PauseFailed, true, 1})
		unittest.Contains(t, "models show", f.DescribeSleep("m")[0], "only between requests and without the host cache: garbage")
	})
}
