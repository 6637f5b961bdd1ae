package revision

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// played returns a history whose revisions have reached these states.
func played(states string) (h History[int]) {
	for i, state := range strings.Fields(states) {
		h, _ = h.Propose(0, "", i, func(a, b int) bool { return a == b })
		h, _ = h.Mark(i+1, State(state), "")
	}
	return h
}

func TestSelections(t *testing.T) {
	for states, want := range map[string][]int{ // serving, fallback, base and undo
		"untried":                                {1, 0, 1, 0},
		"failed":                                 {1, 0, 1, 0},
		"untried failed":                         {2, 0, 1, 1},
		"proven untried untried":                 {3, 1, 3, 2},
		"proven untried failed":                  {1, 1, 1, 1},
		"proven started failed":                  {2, 2, 2, 2},
		"proven failed proven":                   {3, 0, 3, 1},
		"proven" + strings.Repeat(" failed", 30): {1, 1, 1, 1},
	} {
		h := played(states)
		undo, _ := h.Undo(0)
		unittest.Equal(t, states, []int{h.Serving().Latest().Number, h.Fallback().Latest().Number, h.Base().Latest().Number, undo.Latest().Number}, want)
		unittest.Equal(t, "bounded", len(h) <= Kept, true)
	}
}

func TestRefusals(t *testing.T) {
	h := played("failed proven")
	_, failed := h.Mark(2, Failed, "killed")
	_, isNew := h.Propose(0, "", 1, func(a, b int) bool { return a == b })
	unittest.Equal(t, "a proven revision failed, or was proposed again", failed || isNew, false)
	_, err := h.Undo(7)
	unittest.Contains(t, "undo", err, "revisions 1, 2, got 7")
}
