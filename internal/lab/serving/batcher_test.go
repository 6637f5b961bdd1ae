package serving

import "testing"

func TestLastNanosecondOfPrefillStaysAhead(t *testing.T) {
	b := batcher{running: []*request{{}}, at: epoch, prefillLeft: 1, neighbours: 1}
	if b.setNeighbours(epoch, 0); b.next() <= epoch {
		t.Error("the next event is now, so the simulation would spin")
	}
}
