package modeladvice

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// pinWarnings warns if the pinned models of a pool, however they are packed, leave no room for a model, or if it is pinned
// and shuts others out. Models of unknown size are assumed to fit.
func (a *Adviser) pinWarnings(rm *resolve.Model, all []*resolve.Model) (warnings []string) {
	milli, _, _ := a.Loop.Capacity(a.Loop.PoolOrFirst(rm.Scheduling.Workers.Pool))
	if a.Server.Autoscaled || milli < 1000 {
		return nil
	}
	sized := slices.DeleteFunc(slices.Clone(all), func(m *resolve.Model) bool {
		return m.Scheduling.Workers.Pool != rm.Scheduling.Workers.Pool || leastShare(m) == 0
	})
	if !slices.ContainsFunc(sized, (*resolve.Model).StaysAwake) {
		return nil
	}
	var shares []layout.Share
	statuses, _ := a.Endpoint.Statuses()
	for _, m := range sized {
		shares = append(shares, shareOf(m, statuses[m.Name].Copies))
	}
	var otherPins, shutOut []string
	pinsFit := true
	for i, lacksRoom := range layout.LacksRoom(shares, milli/1000) {
		switch m := sized[i]; {
		case m.StaysAwake():
			pinsFit = pinsFit && !lacksRoom
			if m.Name != rm.Name {
				otherPins = append(otherPins, m.Name)
			}
		case lacksRoom:
			shutOut = append(shutOut, m.Name)
		}
	}
	pins := strings.Join(otherPins, ", ")
	if slices.Contains(shutOut, rm.Name) {
		return []string{fmt.Sprintf("it has no GPU memory beside the pinned %s: unpin one, or add GPUs", pins)}
	}
	if !rm.StaysAwake() {
		return nil
	}
	if !pinsFit && otherPins != nil {
		warnings = append(warnings, fmt.Sprintf("there is too little GPU memory to keep it awake beside the pinned %s, "+
			"and those that run keep theirs: unpin one, or add GPUs", pins))
	} else if !pinsFit && rm.MinCopies > 1 {
		warnings = append(warnings, fmt.Sprintf("its %d minimum replicas do not fit on the pool's %d GPU(s): lower --copies, or add GPUs", rm.MinCopies, milli/1000))
	}
	if shutOut != nil {
		cause := "it is pinned"
		if rm.MinCopies > 0 {
			cause = fmt.Sprintf("its minimum of replicas is %d", rm.MinCopies)
		}
		warnings = append(warnings, fmt.Sprintf("while %s, there is no GPU memory for %s, whose requests are refused: "+
			"run gpupool models set %s %s, which lets it sleep, or add GPUs", cause, strings.Join(shutOut, ", "), rm.Name, rm.UnpinFlags()))
	}
	return warnings
}

// unloadWarnings warns if a model is told to unload one that stays awake, whichever of the two rm is.
func unloadWarnings(rm *resolve.Model, all []*resolve.Model) (warnings []string) {
	check := func(unloader, unloaded *resolve.Model) {
		if unloader.Name != unloaded.Name && unloaded.StaysAwake() && slices.Contains(unloader.Unloads, unloaded.Name) {
			warnings = append(warnings, fmt.Sprintf("%s is set to unload %s, which stays awake regardless: to allow it, run gpupool models set %[2]s %[3]s",
				unloader.Name, unloaded.Name, unloaded.UnpinFlags()))
		}
	}
	for _, other := range all {
		check(rm, other)
		check(other, rm)
	}
	return warnings
}

func shareOf(rm *resolve.Model, copies []apitype.ModelCopy) layout.Share {
	share := layout.Share{Width: max(rm.Scheduling.Memory.Devices, 1), Least: leastShare(rm)}
	if rm.StaysAwake() {
		share.Pinned = max(rm.MinCopies, 1)
	}
	for _, c := range copies {
		if cmp.Or(c.Changes, c.State) == string(phase.Awake) {
			share.Awake++
		}
	}
	return share
}

// leastShare is the part of each of its GPUs that the model takes with its smallest KV cache, or 0 if that is unknown.
func leastShare(rm *resolve.Model) float64 {
	m, dev := rm.Scheduling.Memory, rm.Device
	if rm.Base != "" || rm.HasNoGPU() || dev.TotalMiB == 0 {
		return 0
	}
	var mib int64
	switch {
	case m.DeclaredShare > 0:
		return float64(dev.SliceMiB) / float64(dev.TotalMiB)
	case m.BaseMiB() == 0:
		return 0
	case m.NoOtherGPUs && !rm.StaysAwake(): // It makes do with what the pins leave.
		mib = cost.CUDAContextMiB
	case m.HasResizableKVCache():
		mib = m.BaseMiB() + m.RequiredKVMiB()
	default:
		mib = dev.Size(m).AwakeMiB
	}
	return min(float64(mib)/float64(cost.Usable(dev.TotalMiB)), 1)
}
