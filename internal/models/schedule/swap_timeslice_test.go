package schedule

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// A swap takes 4.4 s here. A busy engine that has just woken has a time slice of 6.6 s, so the two exceed the TTFT limit.
func TestPauseIsPutOffIfItSavesNobody(t *testing.T) {
	for _, c := range []struct {
		name, options string
		arrivesAfter  time.Duration
		pausedAfter   time.Duration // from that arrival
	}{
		{"it can be on time", "", 5 * time.Second, 3100 * time.Millisecond},
		{"it is late anyway", "", 0, defaultTTFT + latePenalty},
		{"it would be refused", "patience=15s", 0, 6500 * time.Millisecond},
	} {
		w := playing(t, "a pauses gpu=60 transfer=2.2s; b pauses gpu=60 transfer=2.2s "+c.options, "worker 1 awake=b asleep=a; ask a 1 then=4.5s")
		w.play(t, "tokens 1 1000 reserve=100s then="+c.arrivesAfter.String())
		early := w.play(t, "ask b 2 then="+(c.pausedAfter-time.Millisecond).String())
		unittest.Equal(t, c.name+": "+early, strings.Contains(early, "pause a"), false)
		unittest.Contains(t, c.name, w.play(t, "wait for=1ms"), "pause a")
		unittest.Contains(t, c.name, w.play(t, "wait for=4.4s"), "send 2")
	}
}

func TestSlowSwapCutsATimeSliceShortOnlyToSaveARequest(t *testing.T) {
	for _, c := range []struct {
		model        string
		waited, want time.Duration
	}{{"asleep", 0, shortSlice}, {"asleep", 7 * time.Second, 9 * time.Second}, {"cold", 0, 9 * time.Second}} {
		w := playing(t, "a pauses gpu=9; b pauses gpu=9; asleep pauses gpu=9; cold pauses gpu=9",
			"worker 1 awake=b asleep=asleep; ask a 1 then=10s; ask "+c.model+" 2")
		e := w.s.engine(1, "a")
		slice := e.timeSliceEnd(w.now.Add(c.waited), w.demandOf(c.model), 4*time.Second).Sub(e.Since())
		unittest.Equal(t, c.model+" after "+c.waited.String(), slice, c.want)
	}
}
