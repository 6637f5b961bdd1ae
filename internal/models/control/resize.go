package control

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Resizer offers a worker's spare memory to its owner's jobs, and takes back what they have left. It reports whether the
// worker is being resized, and does not wait for that.
type Resizer func(worker work.TaskID, spare work.SpareMemory) bool

// resizeWorkers reports whether one of a pool's workers is being resized.
func (c *Controller) resizeWorkers(pool string, idle []work.TaskID) bool {
	if c.Resizer == nil {
		return false
	}
	for _, id := range slices.Sorted(maps.Keys(c.classOf)) {
		if c.classOf[id].Pool != pool || c.leaving[id] {
			continue
		}
		spare := c.SpareMemory(id)
		if !slices.Contains(idle, id) {
			spare.IdleMiB = 0
		}
		if c.Resizer(id, spare) {
			return true
		}
	}
	return false
}
