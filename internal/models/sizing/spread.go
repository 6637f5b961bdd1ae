package sizing

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cost"
)

// GPU is one GPU of a host.
type GPU struct {
	Index             int
	ID, Kind          string
	TotalMiB, FreeMiB int64  // The difference is held by other programs.
	OtherPrograms     string // describes those
	OutOfService      bool
}

// Spread is the GPUs for an engine that splits layers: any Count of Among, in that order.
type Spread struct {
	Count   int
	Among   []GPU
	Missing bool // The command names a GPU that the host lacks, so its choice was set aside.
}

// MinFreeMiB is the least free memory with which a GPU is of use to an engine.
const MinFreeMiB = 2 * cost.CUDAContextMiB

// usefulContextTokens is the context for which a model gets another GPU, if its command names none.
const usefulContextTokens = 16 << 10

// Alike reports whether GPUs are of one kind.
func Alike(gpus []GPU) bool {
	return !slices.ContainsFunc(gpus, func(g GPU) bool { return g.Kind != gpus[0].Kind })
}

// FreeMiB sums the memory that other programs leave.
func FreeMiB(gpus []GPU) (mib int64) {
	for _, g := range gpus {
		mib += g.FreeMiB
	}
	return mib
}

// Spread chooses among the GPUs of a host, which has at least one. What the command names stands, and then in.GPUs,
// unless that is 0. Otherwise the model gets the fewest GPUs that hold it, or all. tooSmallMiB is an amount of free
// memory that has proved too little.
func (in Input) Spread(host []GPU, tooSmallMiB int64) Spread {
	said := in.Options.GPUs
	gpus, missing := pickVisible(host, said.Visible)
	count, most := cmp.Or(len(said.Used), in.GPUs), len(gpus)
	if said.All {
		count = cmp.Or(count, most)
	}
	if n := len(said.Used); n > 0 && said.Used[n-1] >= len(gpus) {
		missing, count = true, min(count, most)
	} else if n > 0 {
		var used []GPU
		for _, i := range said.Used {
			used = append(used, gpus[i])
		}
		gpus = used
	}
	if !said.Named && Alike(host) { // The pool may choose, and so avoid the GPUs of jobs.
		gpus = host
	}
	useful := slices.DeleteFunc(slices.Clone(gpus), func(g GPU) bool { return g.OutOfService || g.FreeMiB < MinFreeMiB })
	if len(useful) >= max(count, 1) {
		gpus = useful
	}
	if count > len(gpus) { // The user's --gpus asks for more.
		return Spread{count, host, missing}
	}

	holds := func(some []GPU) bool { return FreeMiB(some) > tooSmallMiB && in.fitsOn(some) }
	ranked := slices.SortedStableFunc(slices.Values(gpus), func(a, b GPU) int { return cmp.Compare(b.FreeMiB, a.FreeMiB) })
	if count == 0 {
		for count = 1; count < min(most, len(ranked)) && !holds(ranked[:count]); {
			count++
		}
	}
	// Admit further GPUs while the smallest choice among them would do, or is as good as the largest.
	n := count
	for ; n < len(ranked); n++ {
		smallest := ranked[n+1-count : n+1]
		if (in.Files.WeightsMiB == 0 || !holds(smallest)) && FreeMiB(smallest) < FreeMiB(ranked[:count])-64 {
			break
		}
	}
	return Spread{count, slices.DeleteFunc(slices.Clone(gpus), func(g GPU) bool { return !slices.Contains(ranked[:n], g) }), missing}
}

// pickVisible resolves indexes and UUIDs. If one is missing, it returns all GPUs.
func pickVisible(host []GPU, names []string) (gpus []GPU, missing bool) {
	for _, name := range names {
		i := slices.IndexFunc(host, func(g GPU) bool {
			return name == strconv.Itoa(g.Index) || strings.HasPrefix(name, "GPU-") && strings.HasPrefix(g.ID, name)
		})
		if i < 0 {
			return host, true
		}
		if !slices.Contains(gpus, host[i]) {
			gpus = append(gpus, host[i])
		}
	}
	if gpus == nil {
		return host, false
	}
	return gpus, false
}

func (in Input) fitsOn(gpus []GPU) bool {
	in.GPUs = len(gpus)
	m := in.Estimate(0)
	if m.AutoContext { // A longer context, which nobody asked for, is not worth a GPU that another model could have.
		in.Files.ContextTokens = min(in.Files.ContextTokens, usefulContextTokens)
		m = in.Estimate(0)
	}
	m.OverheadMiB += in.ImbalanceMiB(m, gpus)
	return m.Fits(FreeMiB(gpus) / int64(len(gpus)))
}

// ImbalanceMiB is what must be added to the mean memory on each GPU, so that the fullest is covered. Layers are whole,
// and --tensor-split need not follow the GPUs' sizes.
func (in Input) ImbalanceMiB(m cost.Model, gpus []GPU) int64 {
	if len(gpus) < 2 {
		return 0
	}
	mean := m.WeightsMiB/int64(len(gpus)) + cmp.Or(m.UserKVMiB, m.RequiredKVMiB())
	fullest, sum := 1.0, 0.0
	if shares := in.Options.GPUs.Shares; len(shares) == len(gpus) {
		for _, share := range shares {
			sum += share
		}
		for i, share := range shares {
			fullest = max(fullest, share/sum*float64(FreeMiB(gpus))/float64(gpus[i].FreeMiB))
		}
	}
	return int64((fullest-1)*float64(mean)) + m.WeightsMiB/int64(max(in.Files.Layers, 16))/2
}

// Host is a host as models see it.
type Host struct {
	GPUs   []GPU
	MemMiB int64
	Alone  bool // its pool has no other host with GPUs
}
