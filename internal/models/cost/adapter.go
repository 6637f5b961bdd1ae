package cost

import "time"

// Limits on the LoRA adapters in one inference engine.
const (
	AdapterSlots      = 8                // distinct adapters in one batch
	MaxLoadedAdapters = 32               // unused adapters are unloaded while more than this many are loaded
	AdapterTTL        = 10 * time.Minute // after which an unused adapter is unloaded
)

// AdapterSlotsMiB estimates the GPU memory that an engine reserves for adapters of the given LoRA rank. An adapter of
// rank 64 on all linear layers has about 2 % of the parameters of an 8B model, so each unit of rank costs about 1/3000
// of the weights.
func (m Model) AdapterSlotsMiB(rank int) int64 {
	return AdapterSlots * int64(rank) * m.WeightsMiB / 3000
}
