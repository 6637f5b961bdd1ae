package endpoint

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestProgressWakesTheLoopOnlyWhenNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		ticket := f.request("m")
		waiting := func() int {
			synctest.Wait()
			f.progress.mu.Lock()
			defer f.progress.mu.Unlock()
			return len(f.progress.reports)
		}
		ticket.Progress(1, 0)
		unittest.Equal(t, "after the first token", waiting(), 0)
		for range progressBatch - 1 {
			ticket.Progress(1, 0)
		}
		unittest.Equal(t, "after later tokens", waiting(), progressBatch-1)
		ticket.Progress(1, 0)
		unittest.Equal(t, "after a full batch", waiting(), 0)

		ticket.Progress(1, 0)
		f.runInLoopAndWait(func() { unittest.Equal(t, "before other work", len(f.progress.take()), 0) })
		synctest.Wait()
		ticket.Progress(1, 0)
		time.Sleep(watchInterval)
		unittest.Equal(t, "after a quiet second", waiting(), 0)
	})
}
