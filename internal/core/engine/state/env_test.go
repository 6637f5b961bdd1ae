package state_test

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/state/statetest"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestKindIsShownOnlyAmongSeveral(t *testing.T) {
	shown := func(kinds ...string) string {
		st, _ := statetest.New(work.Pool{}, kinds...)
		return st.KindToShow(&work.Booking{Pool: "p", GPUs: []int{2, 3}}) // as an earlier release wrote it
	}
	const h100 = "H100-80GB"
	if mixed, plain := shown("T4", "T4", h100, h100), shown(h100, h100, h100, h100); mixed != h100 || plain != "" {
		t.Errorf("got %q among two kinds, and %q with one", mixed, plain)
	}
}
