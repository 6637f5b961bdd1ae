package serving

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cost"
)

// pinWarnings warns if the pinned models of a pool, however they are packed, leave no room for a model, or if it is pinned
// and shuts others out. Models of unknown size are assumed to fit.
func (s *Serving) pinWarnings(rm *resolvedModel, all []*resolvedModel) []string {
	milli, _, _ := s.Loop.Capacity(s.Loop.PoolOrFirst(rm.Class.Pool))
	if s.isAutoscaled() || milli < 1000 {
		return nil
	}
	sized := slices.DeleteFunc(slices.Clone(all), func(m *resolvedModel) bool { return m.Class.Pool != rm.Class.Pool || m.leastShare() == 0 })
	slices.SortStableFunc(sized, func(a, b *resolvedModel) int { return cmp.Compare(b.leastShare(), a.leastShare()) })
	taken := make(gpuShares, milli/1000)
	var pinned, shutOut []string
	for _, m := range sized {
		if !m.StaysAwake() {
			continue
		}
		if taken.place(m, max(m.MinCopies, 1)) {
			pinned = append(pinned, m.Name)
		} else {
			shutOut = append(shutOut, m.Name)
		}
	}
	for _, m := range sized {
		if !m.StaysAwake() && !slices.Clone(taken).place(m, 1) {
			shutOut = append(shutOut, m.Name)
		}
	}
	switch {
	case slices.Contains(shutOut, rm.Name) && pinned == nil && rm.MinCopies > 1:
		return []string{fmt.Sprintf("its %d minimum copies do not fit on the pool's %d GPU(s): lower --copies, or add GPUs", rm.MinCopies, len(taken))}
	case pinned == nil || shutOut == nil:
	case slices.Contains(shutOut, rm.Name):
		return []string{fmt.Sprintf("it has no GPU memory beside the pinned %s: unpin one, or add GPUs", strings.Join(pinned, ", "))}
	case rm.StaysAwake():
		return []string{fmt.Sprintf("while it is pinned, there is no GPU memory for %s, whose requests are refused: "+
			"run gpupool models set %s %s, or add GPUs", strings.Join(shutOut, ", "), rm.Name, rm.UnpinFlags())}
	}
	return nil
}

// leastShare is the part of each of its GPUs that the model takes with its smallest KV cache, or 0 if that is unknown.
func (rm *resolvedModel) leastShare() float64 {
	m, dev := rm.Memory, rm.largestDevice
	if rm.Base != "" || rm.hasNoGPU() || dev.totalMiB == 0 {
		return 0
	}
	var mib int64
	switch {
	case m.DeclaredShare > 0:
		return float64(dev.sliceMiB) / float64(dev.totalMiB)
	case m.BaseMiB() == 0:
		return 0
	case m.HasResizableKVCache():
		mib = m.BaseMiB() + m.RequiredKVMiB()
	default:
		mib = dev.size(m).AwakeMiB
	}
	return min(float64(mib)/float64(cost.Usable(dev.totalMiB)), 1)
}

// gpuShares is the part of each GPU that is taken.
type gpuShares []float64

// place books replicas of a model on the first GPUs that have room, and reports whether all fit.
func (taken gpuShares) place(m *resolvedModel, replicas int) bool {
	missing, share := replicas*max(m.Memory.Devices, 1), m.leastShare()
	for i := range taken {
		if missing > 0 && taken[i]+share <= 1 {
			taken[i] += share
			missing--
		}
	}
	return missing == 0
}
