package schedule

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// withSwapTime returns a world in which a has swapped in that time, and b, whose weights are alike, has not swapped yet.
func withSwapTime(t *testing.T, swap time.Duration) (*world, *class) {
	t.Helper()
	w := playing(t, "a sleeps; b sleeps", twoSleepers+"; wait for=1m")
	w.s.models["a"].times.Sleep, w.s.models["a"].times.Wake = swap/2, swap/2
	return w, w.s.class("")
}

func TestWhatSuitsALayoutForSlowSwaps(t *testing.T) {
	_, c := withSwapTime(t, time.Second)
	unittest.Equal(t, "fast swaps", c.suitsSlowSwapLayout(), false)

	w, c := withSwapTime(t, 8*time.Second)
	unittest.Equal(t, "slow swaps", c.suitsSlowSwapLayout(), true)
	w.s.engine(2, "b").deniedCopy = true
	unittest.Equal(t, "short RAM goes first", c.suitsSlowSwapLayout(), false)
	c.arrangement = arrangement{isInForce: true, isForSlowSwaps: true}
	unittest.Equal(t, "a layout keeps its cause", c.suitsSlowSwapLayout(), true)
}

func TestUnmeasuredModelSwapsAsSlowlyAsTheOthers(t *testing.T) {
	w, c := withSwapTime(t, 8*time.Second)
	w.s.rearrange(c)
	_, in, _ := w.s.describePlaces(c)
	unittest.Equal(t, "seconds of b's swap", in.Models[1].Switch, 8.0)

	// A reader may come before the next round has noticed that nothing measured is left.
	w.s.models["a"].times.Wake = 0
	_, in, _ = w.s.describePlaces(c)
	unittest.Equal(t, "b has its first guess again", in.Models[1].Switch, 2.0)
}
