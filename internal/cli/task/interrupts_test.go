package task

import (
	"bytes"
	"net/http"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func TestOnlyQuickInterruptsCancel(t *testing.T) {
	for _, c := range []struct {
		presses int
		pause   time.Duration
		cancels bool
	}{
		{20, 2 * time.Second, false},
		{2, 500 * time.Millisecond, false},
		{3, 500 * time.Millisecond, true},
		{8, 100 * time.Millisecond, true}, // a key that is held down
	} {
		synctest.Test(t, func(t *testing.T) {
			var cancelled atomic.Bool
			api := clientOf(t, func(r *http.Request) (int, string) {
				if r.Method == http.MethodDelete {
					cancelled.Store(true)
				}
				return 200, `{}`
			})
			signals := make(chan os.Signal)
			r := &signalRelay{a: &app{Env: &cmdenv.Env{Err: &bytes.Buffer{}}}, api: api, id: 7}
			go r.forwardSignals(t.Context(), signals)
			for range c.presses {
				signals <- syscall.SIGINT
				time.Sleep(c.pause)
			}
			if cancelled.Load() != c.cancels {
				t.Errorf("%d interrupts, %s apart: cancelled is %t", c.presses, c.pause, cancelled.Load())
			}
		})
	}
}
