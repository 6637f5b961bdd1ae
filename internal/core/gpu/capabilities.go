package gpu

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// MIGMode is the MIG mode of a GPU. It is empty if the GPU has no MIG or its driver does not report
// the mode.
type MIGMode string

// The MIG modes.
const (
	MIGOn  MIGMode = "on"
	MIGOff MIGMode = "off"
)

// Capabilities is what a driver has probed about one GPU. Each No…Reason field is empty if the GPU has that feature.
// The zero value is therefore a GPU that can do everything its model can, which is what journals without capabilities,
// fake GPUs and the simulator describe.
type Capabilities struct {
	MIG MIGMode `json:"mig,omitempty"`
	// NoMIGChangeReason is why the MIG mode cannot be changed now. The GPU is then scheduled in the mode
	// that it is in: with MIG off, fractions of it are MPS or time-sliced shares; with MIG on, they are
	// instances, and a whole GPU is the largest instance.
	NoMIGChangeReason string `json:"no_mig_change,omitempty"`
	// Layout lists the MIG instances that an administrator created. They are used as they are, and
	// no others are created.
	Layout Layout `json:"layout,omitempty"`
	// NoWholeReason is why the GPU serves no request for a whole GPU.
	NoWholeReason string `json:"no_whole,omitempty"`
	// NoMultiGPUReason is why it cannot be one of several GPUs of a process.
	NoMultiGPUReason string `json:"no_multi_gpu,omitempty"`
	// NoMPSReason is why MPS is unavailable. Shares of the GPU are then time-sliced, without limits on memory or
	// compute.
	NoMPSReason string `json:"no_mps,omitempty"`
	// NoCheckpointReason is why GPU memory cannot be moved to the host, so that its tasks cannot be parked
	// (suspended to free the GPU).
	NoCheckpointReason string `json:"no_checkpoint,omitempty"`
	// NoMemoryQueryReason is why the memory in use is not reported for the GPU as a whole.
	NoMemoryQueryReason string `json:"no_memory_query,omitempty"`
	// NoProcessQueryReason is why the processes on it are not reported.
	NoProcessQueryReason string `json:"no_process_query,omitempty"`
	// NoUtilizationReason is why its compute utilization is not reported, so that tasks never count as idle.
	NoUtilizationReason string `json:"no_utilization,omitempty"`
	// NoNVLinkReason is why it has no NVLink peers. The peers are the GPUs of its GPUInfo.NVLink domain.
	NoNVLinkReason string `json:"no_nvlink,omitempty"`
}

// Layout is a list of MIG instances, such as "3g.40gb@0,1g.10gb@4": profile and first memory unit.
// It is a string so that Capabilities can be compared.
type Layout string

// NoInstances is the layout of a GPU that is limited to its existing instances and has none.
const NoInstances Layout = "none"

// LayoutOf writes instances as a Layout, in the order of their positions.
func LayoutOf(instances []MIGInstance) Layout {
	if len(instances) == 0 {
		return NoInstances
	}
	var words []string
	for _, p := range slices.SortedFunc(slices.Values(instances), func(a, b MIGInstance) int { return a.Start - b.Start }) {
		words = append(words, fmt.Sprintf("%s@%d", p.Profile, p.Start))
	}
	return Layout(strings.Join(words, ","))
}

// Has reports whether the layout has an instance of a profile at a position.
func (l Layout) Has(profile string, start int) bool {
	return slices.Contains(strings.Split(string(l), ","), fmt.Sprintf("%s@%d", profile, start))
}

// Limits is the part of a GPU's capabilities that decides which requests fit. GPUs of one model with
// equal limits are interchangeable. The zero value limits nothing.
type Limits struct {
	MIG        MIGMode // the mode that the GPU stays in; empty if it can change
	Layout     Layout
	NoWhole    bool
	NoMultiGPU bool
}

// Limits returns the limits that the capabilities put on a GPU of a model.
func (c Capabilities) Limits(m Model) Limits {
	l := Limits{NoWhole: c.NoWholeReason != "", NoMultiGPU: c.NoMultiGPUReason != ""}
	if c.NoMIGChangeReason != "" && (m.HasMIG() || c.MIG == MIGOn) {
		l.MIG = c.MIG
	}
	if l.MIG == MIGOn {
		l.Layout = c.Layout
	}
	return l
}

// Compare orders limits, the unlimited first.
func (l Limits) Compare(o Limits) int {
	rank := func(limited bool) int {
		if limited {
			return 1
		}
		return 0
	}
	return cmp.Or(cmp.Compare(l.MIG, o.MIG), cmp.Compare(l.Layout, o.Layout),
		rank(l.NoWhole)-rank(o.NoWhole), rank(l.NoMultiGPU)-rank(o.NoMultiGPU))
}

// WithLimits returns the model as it is scheduled under limits. It keeps its key, so a request for the
// model matches it.
func (m Model) WithLimits(l Limits) Model {
	m.Limits = l
	if l.MIG != MIGOn {
		return m
	}
	m.MIGOnlyBaseKey = m.Key // A MIG-only model offers no MPS or time-sliced shares.
	if l.Layout != "" {
		m.Profiles = m.profilesIn(l.Layout)
	}
	if largest, ok := m.Largest(); ok {
		m.MemoryMiB = largest.MemoryMiB
	}
	return m
}

// profilesIn returns the profiles of a layout, each with only the positions of its instances.
func (m Model) profilesIn(l Layout) (profiles []Profile) {
	for _, p := range m.Profiles {
		p.Starts = slices.DeleteFunc(slices.Clone(p.Starts), func(start int) bool { return !l.Has(p.Name, start) })
		if len(p.Starts) > 0 {
			p.MaxPerGPU = len(p.Starts)
			profiles = append(profiles, p)
		}
	}
	return profiles
}

// Largest returns the profile with the most memory, and of those the most compute. A plain profile
// wins over its variants.
func (m Model) Largest() (Profile, bool) {
	if len(m.Profiles) == 0 {
		return Profile{}, false
	}
	return slices.MaxFunc(m.Profiles, func(a, b Profile) int {
		return cmp.Or(a.MemoryUnits-b.MemoryUnits, a.ComputeSlices-b.ComputeSlices, len(b.Variant)-len(a.Variant))
	}), true
}

// ServesWhole reports whether a process can have n whole GPUs of the model with memMiB each.
func (m Model) ServesWhole(n int, memMiB int64) bool {
	switch {
	case memMiB > m.MemoryMiB, m.Limits.NoWhole, n > 1 && m.Limits.NoMultiGPU:
		return false
	case m.Limits.MIG == MIGOn: // Its largest instance stands in for the whole GPU.
		return len(m.Profiles) > 0
	}
	return m.MIGOnlyBaseKey == "" // Any other MIG-only model is never allocated whole.
}

// Label names the model in messages, with the MIG mode that it is limited to.
func (m Model) Label() string {
	switch {
	case m.Limits.Layout != "":
		return fmt.Sprintf("%s (MIG instances %s)", m.Key, m.Limits.Layout)
	case m.Limits.MIG != "":
		return fmt.Sprintf("%s (MIG %s)", m.Key, m.Limits.MIG)
	}
	return m.Key
}
