package query

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// liveNow is the present on the engine's clock. Engine.Now stands still between events.
func (st *State) liveNow() work.Time {
	if st.ReadClock == nil {
		return max(st.Now(), work.TimeOf(time.Now()))
	}
	return max(st.Now(), st.ReadClock())
}

// IsDateInDoubt reports whether the clock has lately leapt so far that nothing may be deleted for its age.
func (r Reader) IsDateInDoubt() bool {
	st := r.lock()
	defer st.Unlock()
	return st.Now() < st.Clock().DoubtedUntil
}
