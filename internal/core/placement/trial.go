package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Trial changes the cluster tentatively, and keeps an undo log. Nothing else may change the cluster
// between Try and Undo.
type Trial struct {
	c     *Cluster
	steps []step
}

// step is one entry of the undo log.
type step struct {
	owner work.Owner
	part  work.Part
	freed []freed // nil if the step was a Take
}

// freed is a released slice and its former position in GPU.Allocations.
type freed struct {
	allocation Allocation
	index      int
}

// Try starts a trial.
func (c *Cluster) Try() *Trial { return &Trial{c: c} }

// Take allocates a part (one gang member's GPU slices, CPU and memory) to a holder.
func (t *Trial) Take(holder Holder, p work.Part) {
	t.c.Take(holder, p)
	t.steps = append(t.steps, step{owner: holder.Owner, part: p})
}

// Free releases a part. Slices that the owner does not hold are ignored.
func (t *Trial) Free(o work.Owner, p work.Part) {
	x := step{owner: o, part: p, freed: make([]freed, 0, len(p.Slices))}
	t.c.updateSlices(p, func(s *work.Slice) {
		g := t.c.GPUs[s.GPU]
		at := g.sliceIndex(o, s)
		if at < 0 {
			return
		}
		x.freed = append(x.freed, freed{g.Allocations[at], at})
		t.c.removeSlice(g, at)
	})
	t.c.chargeHost(t.c.Hosts[p.Host], -p.CPUMilli, -p.MemMiB)
	t.steps = append(t.steps, x)
}

// Mark returns the current position in the undo log, for UndoTo.
func (t *Trial) Mark() int { return len(t.steps) }

// Undo restores the cluster to its state before Try.
func (t *Trial) Undo() { t.UndoTo(0) }

// UndoTo reverts the changes made since a mark.
func (t *Trial) UndoTo(mark int) {
	for _, x := range slices.Backward(t.steps[mark:]) {
		if x.freed == nil {
			t.c.Free(x.owner, x.part)
			continue
		}
		t.c.chargeHost(t.c.Hosts[x.part.Host], x.part.CPUMilli, x.part.MemMiB)

		// Put each GPU's slices back in reverse order, so that their recorded positions are valid. The callback may change
		// only the GPU that it is given, whose device group updateSlices then reindexes.
		t.c.updateSlices(x.part, func(s *work.Slice) {
			for i := len(x.freed) - 1; i >= 0; i-- {
				if f := &x.freed[i]; f.allocation.Slice.GPU == s.GPU {
					t.c.addSlice(t.c.GPUs[s.GPU], f.index, f.allocation)
					x.freed = slices.Delete(x.freed, i, i+1)
					return
				}
			}
		})
	}
	t.steps = t.steps[:mark]
}
