package query

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// listedPositions are the queue positions as of a list's first page. Computing them walks the whole queue, so doing that
// for every page would take quadratic time.
type listedPositions struct {
	byPool map[string]map[work.TaskID]int
	at     work.Time
}

// maxPositionAge bounds how stale the positions are for a client that pauses between pages.
const maxPositionAge = 10 * time.Second

// positionOf returns an eligible task's position, as of the first page if it was queued by then.
func (st *State) positionOf(t *engine.Task) int {
	if st.positions.byPool == nil || st.Now().Sub(st.positions.at) > maxPositionAge {
		st.positions = listedPositions{map[string]map[work.TaskID]int{}, st.Now()}
	}
	byPool, pool := st.positions.byPool, t.Spec.Pool
	if byPool[pool][t.ID] == 0 {
		byPool[pool] = st.Positions(pool)
	}
	return byPool[pool][t.ID]
}
