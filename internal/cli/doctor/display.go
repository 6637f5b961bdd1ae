package doctor

import (
	"slices"
	"strconv"
	"strings"
)

// maxDisplayCardMiB is the most memory of a card that is taken to be there for a monitor. A T4 has twice as much.
const maxDisplayCardMiB = 8 << 10

// managedGPUs lists the GPUs that the configuration does not exclude.
func (hc *hostChecker) managedGPUs() []GPU {
	return slices.DeleteFunc(slices.Clone(hc.gpus), func(g GPU) bool {
		return slices.Contains(hc.opts.ExcludedGPUs, strconv.Itoa(g.Index)) || slices.Contains(hc.opts.ExcludedGPUs, g.UUID)
	})
}

// checkDisplayCard warns of a small GPU beside far larger ones, because a job that names no kind can get it.
func (hc *hostChecker) checkDisplayCard() Result {
	excluded, managed := slices.Clone(hc.opts.ExcludedGPUs), hc.managedGPUs()
	var largestMiB int64
	for _, g := range managed {
		largestMiB = max(largestMiB, g.MemoryMiB)
	}
	var small []string
	for _, g := range managed {
		if g.MemoryMiB > 0 && g.MemoryMiB <= maxDisplayCardMiB && g.MemoryMiB*5/2 <= largestMiB {
			small = append(small, "GPU "+strconv.Itoa(g.Index)+" ("+g.Name+", "+strconv.FormatInt(ceilGiB(g.MemoryMiB), 10)+" GiB)")
			excluded = append(excluded, strconv.Itoa(g.Index))
		}
	}
	if len(small) == 0 {
		return skip("no GPU is far smaller than the others")
	}
	// The installer's configuration has the section already, and a second one would keep the server from starting.
	return warn("%s has far less memory than the largest GPU (%d GiB), but a job that names no kind can get it",
		strings.Join(small, " and "), ceilGiB(largestMiB)).
		withFix("exclude: [" + strings.Join(excluded, ", ") + "]    # if it only drives a display: indent this below nvidia: in the configuration, and restart the server")
}
