package schedule

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestShortageAsksForEveryCopy(t *testing.T) {
	const models = "a sleeps disk gpu=50; b sleeps disk gpu=50; c sleeps disk gpu=50"
	short := playing(t, models, "worker 1 awake=a ram=30; ask b 1 then=1m").s.HostShortages()
	if len(short) != 1 {
		t.Fatalf("got the shortages %v, want one", short)
	}
	w := playing(t, models, fmt.Sprintf("worker 1 awake=a ram=%d; ask b 1 then=1m; over 1", (short[0].WantedMiB+1023)>>10))
	log := strings.Join(w.log, "\n") + w.play(t, "ask c 2 then=1m; over 2; ask a 3 then=1m; over 3")
	unittest.Equal(t, "with that much, copies are made", strings.Count(log, "sleep "), 3)
	unittest.Equal(t, "and nothing is short", len(w.s.HostShortages()), 0)
}
