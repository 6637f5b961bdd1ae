package work

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// Isolation selects the mechanism that provides a fractional GPU.
type Isolation string

// The isolation modes.
const (
	IsolationDefault Isolation = ""       // MIG where the model has it, else a share
	IsolationMIG     Isolation = "mig"    // hardware partitions only
	IsolationShared  Isolation = "shared" // MPS or time-slicing
	IsolationAny     Isolation = "any"    // whichever takes less of a GPU
)

// Request is the number of members of a task and the resources of each. GPUs are requested in one of three forms:
// whole (GPUs), as a MIG profile (Profile), or as a fraction (Milli, GPUMemMiB). Without any of these it is a
// request for CPU and memory only.
//
// A member is one worker of a gang; a plain task has one. A fraction is served by a MIG instance or by a share, which
// uses MPS or time-slicing.
type Request struct {
	GPUs      int       `json:"gpus,omitempty"`           // whole GPUs in one host
	Profile   string    `json:"profile,omitempty"`        // "3g.40gb"
	Milli     int       `json:"milli,omitempty"`          // compute, thousandths of a GPU, < 1000
	GPUMemMiB int64     `json:"gpu_memory_mib,omitempty"` // memory of each GPU or of the fraction
	Isolation Isolation `json:"isolation,omitempty"`
	Models    []string  `json:"models,omitempty"`  // acceptable GPU models; empty = any
	Hosts     []string  `json:"hosts,omitempty"`   // acceptable hosts, by name; empty = any
	Members   int       `json:"members,omitempty"` // gang size, all or nothing; 0 = 1
	CPUMilli  int64     `json:"cpu_milli,omitempty"`
	MemMiB    int64     `json:"memory_mib,omitempty"` // host memory

	// Spread prefers a separate host for each member. It is only a preference and never keeps a gang from fitting.
	Spread bool `json:"spread,omitempty"`
	// NodeSet names a set of acceptable hosts that the execution backend maintains. Unlike Hosts, the set can have any
	// size and can change without an update to the tasks that refer to it.
	NodeSet string `json:"node_set,omitempty"`
	// QuotaOnlyMilli is charged to the tenant for each member, in thousandths of GPUs, in place of
	// allocating any. It is for pods whose GPUs only kube-scheduler can choose.
	QuotaOnlyMilli int `json:"quota_milli,omitempty"`

	// Indexes lists the acceptable GPUs by their positions in their host; empty means any. The task gets its whole GPUs
	// in this order, and they may be of different models. Only model workers have it, and they have one member.
	Indexes []int `json:"indexes,omitempty"`
	// BesideMiB lets a model worker that finds no other GPUs have some that are cordoned for other programs, if those
	// leave it this much of each. 0 forbids that.
	BesideMiB int64 `json:"beside_mib,omitempty"`
}

// Limits of a request, far above anything real, so that sums cannot overflow.
const (
	MaxGPUsPerMember = 64
	MaxMembers       = 16384
	MaxHosts         = 100 // in Request.Hosts, which is stored with every task; see NodeSet
	maxAmount        = 1 << 40
)

// MemberCount is the number of members, at least 1.
func (r Request) MemberCount() int { return max(r.Members, 1) }

// IsFractional reports whether the request is for a fractional GPU.
func (r Request) IsFractional() bool {
	return r.Profile != "" || r.Milli > 0 || r.GPUs == 0 && r.GPUMemMiB > 0
}

// CapsCompute reports whether the request names a fraction of compute. A request for memory alone is
// accounted in proportion to that memory, but may use all compute that its neighbours leave.
func (r Request) CapsCompute() bool { return r.Milli > 0 }

// NeedsNoGPU reports whether the request is for CPU and memory alone.
func (r Request) NeedsNoGPU() bool { return r.GPUs == 0 && !r.IsFractional() }

// AcceptsIndexes reports whether GPUs at these positions, in this order, suit Indexes.
func (r Request) AcceptsIndexes(indexes []int) bool {
	for _, i := range r.Indexes {
		if len(indexes) > 0 && indexes[0] == i {
			indexes = indexes[1:]
		}
	}
	return len(r.Indexes) == 0 || len(indexes) == 0
}

// WholeGPUs rounds a fractional request up to a whole GPU, as a static pool does. The memory requirement stays.
func (r Request) WholeGPUs() Request {
	if r.IsFractional() {
		r.GPUs = 1
		r.Profile = ""
		r.Milli = 0
		r.Isolation = ""
	}
	return r
}

// Validate checks that a request is consistent and within range.
func (r Request) Validate() error {
	forms := 0
	for _, used := range []bool{r.GPUs != 0, r.Profile != "", r.Milli != 0, r.QuotaOnlyMilli != 0} {
		if used {
			forms++
		}
	}
	switch {
	case forms > 1:
		return Invalidf("ask for whole GPUs, a profile or a fraction, not several of them (got %s)", r)
	case r.GPUs < 0 || r.GPUs > MaxGPUsPerMember:
		return Invalidf("%d GPUs in one host is out of range: expected 0 to %d; use members for more (--members 8 --gpus 8)",
			r.GPUs, MaxGPUsPerMember)
	case r.Milli < 0 || r.Milli >= 1000:
		return Invalidf("a fraction of %d/1000 GPU is out of range: expected 1 to 999; ask for whole GPUs above that (--gpus 1)", r.Milli)
	case r.Members < 0 || r.Members > MaxMembers:
		return Invalidf("%d members is out of range: expected 1 to %d", r.Members, MaxMembers)
	case len(r.Hosts) > MaxHosts:
		return Invalidf("%d hosts are named: expected at most %d", len(r.Hosts), MaxHosts)
	case r.Profile != "" && r.GPUMemMiB > 0:
		return Invalidf("profile %s already sets the memory: leave out the GPU memory", r.Profile)
	case r.GPUMemMiB < 0 || r.CPUMilli < 0 || r.MemMiB < 0 || r.QuotaOnlyMilli < 0:
		return Invalidf("amounts of CPU and memory must not be negative")
	case r.GPUMemMiB > maxAmount || r.CPUMilli > maxAmount || r.MemMiB > maxAmount:
		return Invalidf("an amount of CPU or memory is too large for any machine")
	}
	switch r.Isolation {
	case IsolationDefault, IsolationAny:
	case IsolationMIG, IsolationShared:
		if !r.IsFractional() {
			return Invalidf("isolation %s is for a part of a GPU; this asks for %s", r.Isolation, r)
		}
		if r.Isolation == IsolationShared && r.Profile != "" {
			return Invalidf("profile %s is a MIG profile and is not available with isolation shared: ask for a fraction", r.Profile)
		}
	default:
		return Invalidf("isolation %q is not known: use mig, shared or any", r.Isolation)
	}
	return nil
}

func (r Request) String() string {
	var text string
	switch {
	case r.GPUs == 1:
		text = "1 whole GPU"
	case r.GPUs > 1:
		text = strconv.Itoa(r.GPUs) + " whole GPUs"
	case r.Profile != "":
		text = r.Profile
	case r.Milli > 0:
		text = formatFraction(r.Milli) + " GPU"
	case r.QuotaOnlyMilli > 0:
		text = "quota for " + strconv.FormatFloat(float64(r.QuotaOnlyMilli)/1000, 'f', -1, 64) + " GPU(s)"
	case r.GPUMemMiB > 0:
		return describeConstraints(r, FormatMiB(r.GPUMemMiB)+" of a GPU")
	default:
		text = "no GPU"
	}
	if r.GPUMemMiB > 0 {
		text += " with " + FormatMiB(r.GPUMemMiB)
	}
	return describeConstraints(r, text)
}

// formatFraction formats thousandths of a GPU, as n/7 where that is exact.
func formatFraction(milli int) string {
	for n := 1; n < 7; n++ {
		if milli == (n*1000+3)/7 { // n/7, rounded to the nearest thousandth
			return fmt.Sprintf("%d/7", n)
		}
	}
	return strconv.FormatFloat(float64(milli)/1000, 'f', -1, 64)
}

// describeConstraints appends the request's models, gang size and hosts to the description of one member.
func describeConstraints(r Request, text string) string {
	if len(r.Indexes) > 0 {
		text += fmt.Sprint(" among GPUs ", r.Indexes)
	}
	if len(r.Models) > 0 {
		text += " of model " + strings.Join(r.Models, " or ")
	}
	if r.MemberCount() > 1 {
		text = fmt.Sprintf("%d members of %s", r.MemberCount(), text)
	}
	switch n := len(r.Hosts); {
	case r.NodeSelector() != nil:
		text += " on a node with " + r.NodeSet
	case r.NodeSet != "":
		text += " on the nodes that its pod selects"
	case n > 3:
		text += fmt.Sprintf(" on one of %d hosts", n)
	case n > 0:
		text += " on host " + strings.Join(r.Hosts, " or ")
	}
	return text
}

// FormatMiB formats a size in MiB, GiB or TiB.
func FormatMiB(m int64) string {
	switch {
	case m >= 1<<20 && m%(1<<18) == 0: // a multiple of 0.25 TiB
		return strconv.FormatFloat(float64(m)/(1<<20), 'f', -1, 64) + "TiB"
	case m >= 1<<10:
		return strconv.FormatFloat(math.Round(float64(m)/(1<<10)*100)/100, 'f', -1, 64) + "GiB"
	}
	return strconv.FormatInt(m, 10) + "MiB"
}

// Fit is one way to serve a fractional request on a GPU model: a MIG profile or a share.
type Fit struct {
	Profile int   // index in the model's profiles, or -1
	Share   Share // when Profile is -1
	Milli   int   // thousandths of the GPU that it takes
}

// FractionalFits lists the ways in which a model can serve a fractional request, best first.
func (r Request) FractionalFits(m gpu.Model) []Fit { return r.appendFits(make([]Fit, 0, 2), &m) }

// appendFits is separate so that FractionalFits is inlined, and its result can stay on the caller's stack.
func (r *Request) appendFits(fits []Fit, m *gpu.Model) []Fit {
	// Time-sliced replicas share their MIG instance, so they do not give hardware isolation.
	isolatedEnough := !m.TimeSlicedReplica || r.Isolation != IsolationMIG
	if m.HasMIG() && r.Isolation != IsolationShared && isolatedEnough {
		i := -1 // the index of the profile, or -1 if none fits
		if r.Profile == "" {
			i = m.Smallest(r.Milli, r.GPUMemMiB)
		} else {
			for k := range m.Profiles {
				if m.Profiles[k].Name == r.Profile {
					i = k
				}
			}
		}
		if i >= 0 {
			fits = append(fits, Fit{Profile: i, Milli: m.Milli(m.Profiles[i])})
		}
	}

	shareAllowed := r.Isolation == IsolationShared || r.Isolation == IsolationAny || r.Isolation == IsolationDefault && !m.HasMIG()
	fixedMIGLayout := m.MIGOnlyBaseKey != ""
	if shareAllowed && !fixedMIGLayout && r.Profile == "" && r.GPUMemMiB <= m.MemoryMiB {
		fits = append(fits, r.share(m))
		if len(fits) == 2 && fits[1].Milli < fits[0].Milli {
			fits[0], fits[1] = fits[1], fits[0]
		}
	}
	return fits
}

// share sizes a share. If the request gives only compute or only memory, the other is proportional.
func (r *Request) share(m *gpu.Model) Fit {
	milli, mem := int64(r.Milli), r.GPUMemMiB
	if mem == 0 {
		mem = m.MemoryMiB * milli / 1000
	}
	if milli == 0 {
		milli = min((mem*1000+m.MemoryMiB-1)/m.MemoryMiB, 1000)
	}
	return Fit{Profile: -1, Milli: int(milli), Share: Share{Milli: int(milli), MemMiB: mem}}
}
