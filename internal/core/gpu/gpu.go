// Package gpu defines the hardware types: hosts, GPU models, MIG profiles, and the geometry that determines which
// MIG instances can coexist.
//
// A Geometry is computed once for each model and costs a few kilobytes (2^units states for each profile). Nothing
// here grows with the cluster.
package gpu

import (
	"cmp"
	"fmt"
	"slices"
)

// Mask is a set of a GPU's MIG memory units (NVIDIA's memory slices): bit i is unit i. GPUs with seven compute slices
// have eight units, and the RTX PRO 6000 has twelve.
type Mask uint16

// Mode is how a GPU is currently divided. A free GPU can enter any mode that its model supports.
type Mode string

// The sharing modes of a GPU.
const (
	ModeFree   Mode = "free"   // nothing is allocated
	ModeWhole  Mode = "whole"  // allocated to one task
	ModeMIG    Mode = "mig"    // hardware partitions; tenants may differ
	ModeShared Mode = "shared" // MPS or time-slicing; one tenant unless the pool is trusted
)

// Health is a GPU's health state. Only HealthOK is schedulable.
type Health string

// The health of a GPU.
const (
	HealthOK       Health = "ok"
	HealthSuspect  Health = "suspect"  // temporarily quarantined after a failure
	HealthCordoned Health = "cordoned" // gets no new tasks, but running ones continue
	HealthDraining Health = "draining" // its tasks are being evicted
	HealthDrained  Health = "drained"  // all of its tasks have been evicted
	HealthBroken   Health = "broken"   // it has failed, and its tasks are lost
)

// OutOfService reports whether a GPU is out of service until an operator or its driver returns it.
func (h Health) OutOfService() bool { return h != HealthOK && h != HealthSuspect }

// Verdict is the action that an operator or a driver requests for an unhealthy GPU.
type Verdict string

// The verdicts, least severe first.
const (
	VerdictNone   Verdict = ""       // healthy
	VerdictCordon Verdict = "cordon" // place no new tasks on it
	VerdictDrain  Verdict = "drain"  // also evict and requeue its tasks, with their grace periods
	VerdictBroken Verdict = "broken" // the GPU and its tasks are lost; only drivers report this
)

// Verdicts lists the verdicts, least severe first.
func Verdicts() []Verdict {
	return []Verdict{VerdictNone, VerdictCordon, VerdictDrain, VerdictBroken}
}

// Confidence records the evidence for a profile's figures, such as "verified", "derived" or "assumed".
type Confidence struct {
	ID        string `json:"id"`        // of the NVML profile id
	Placement string `json:"placement"` // of size and starts
	Size      string `json:"size"`      // of SM count and memory
}

// Profile is one kind of MIG partition of a model.
type Profile struct {
	Name          string     `json:"name"` // "3g.40gb"
	ID            int        `json:"id"`   // NVML profile id (info.id), not the enum
	ComputeSlices int        `json:"compute"`
	MemoryUnits   int        `json:"units"`  // consecutive, from its start
	Starts        []int      `json:"starts"` // the memory units at which it may be placed on an empty GPU
	MaxPerGPU     int        `json:"max"`
	SMs           int        `json:"sms"`            // 0 = not known
	MemoryMiB     int64      `json:"memory_mib"`     // as the driver reports it, where known
	Variant       string     `json:"attr,omitempty"` // "" for plain profiles, else "me", "gfx", "me.all", "no_me"
	Confidence    Confidence `json:"confidence"`
}

// Mask returns the units that the profile takes when it starts at start.
func (p Profile) Mask(start int) Mask { return Mask((1<<p.MemoryUnits - 1) << start) }

// Model describes a GPU model. MIG geometry is absent (MemoryUnits is 0) where the
// hardware has none.
type Model struct {
	Key                 string    `json:"key"` // "H100-80GB"
	Arch                string    `json:"arch"`
	MemoryMiB           int64     `json:"memory_mib"` // total frame buffer; 0 = not known
	SMs                 int       `json:"sms"`        // 0 = not known
	MemoryUnits         int       `json:"units"`      // 0 = no MIG
	ComputeSlices       int       `json:"slices"`     // 0 = no MIG
	MinDriver           string    `json:"min_driver,omitempty"`
	MIGChangeNeedsReset bool      `json:"slow_mode,omitempty"` // true for Ampere
	Profiles            []Profile `json:"profiles,omitempty"`
	// MIGOnlyBaseKey is set on a derived model that offers only MIG instances, and is the key of the original model.
	// StaticLayouts, PartitionedOnDemand and WithLimits derive such models.
	MIGOnlyBaseKey string `json:"cut,omitempty"`
	// OnDemand is set if an external driver creates MIG instances on demand (see PartitionedOnDemand).
	OnDemand bool `json:"on_demand,omitempty"`
	// TimeSlicedReplica is set if each MIG instance is time-sliced, and so not isolated.
	TimeSlicedReplica bool `json:"replica,omitempty"`
	// Limits is set only on the variants that WithLimits derives, which are never reported or stored.
	Limits Limits `json:"-"`
}

// ExternallyPartitioned reports whether the model has MIG instances that gpupool does not create.
func (m Model) ExternallyPartitioned() bool {
	// WithLimits also sets MIGOnlyBaseKey, for a GPU that must stay in MIG mode. Such a model has Limits.MIG set, and
	// does not count here.
	return m.MIGOnlyBaseKey != "" && m.Limits.MIG == "" || m.OnDemand
}

// HasMIG reports whether the model can be partitioned in hardware.
func (m Model) HasMIG() bool { return m.MemoryUnits > 0 && m.Limits.MIG != MIGOff }

// Milli returns the compute of a profile in thousandths of the GPU, rounded up
// so that a request for 1/7 is met by one slice of seven.
func (m Model) Milli(p Profile) int {
	if m.ComputeSlices == 0 {
		return 1000
	}
	return (p.ComputeSlices*1000 + m.ComputeSlices - 1) / m.ComputeSlices
}

// Profile finds a profile by name.
func (m Model) Profile(name string) (Profile, bool) {
	for _, p := range m.Profiles {
		if p.Name == name {
			return p, true
		}
	}
	return Profile{}, false
}

// Smallest returns the index of the smallest plain profile with at least milli
// thousandths of the GPU's compute and memMiB of memory, or -1. Smallest means
// fewest memory units, then fewest compute slices.
func (m Model) Smallest(milli int, memMiB int64) int {
	best := -1
	for i := range m.Profiles {
		p := &m.Profiles[i]
		smaller := best < 0 || cmp.Or(p.MemoryUnits-m.Profiles[best].MemoryUnits, p.ComputeSlices-m.Profiles[best].ComputeSlices) < 0
		if smaller && p.Variant == "" && p.MemoryMiB >= memMiB && m.Milli(*p) >= milli {
			best = i
		}
	}
	return best
}

// Validate checks that a model is usable: a key, and profiles that lie inside
// the board. It is meant for models that a driver reports at run time.
func (m Model) Validate() error {
	if m.Key == "" {
		return fmt.Errorf("a GPU model has no key")
	}
	if m.MemoryUnits < 0 ||
		m.MemoryUnits > 16 ||
		(m.MemoryUnits == 0) != (len(m.Profiles) == 0) ||
		(m.MemoryUnits == 0) != (m.ComputeSlices == 0) {
		return fmt.Errorf("model %s: expected 0 to 16 memory units, with profiles and compute slices exactly when there are some, "+
			"got %d units, %d slices, %d profiles",
			m.Key, m.MemoryUnits, m.ComputeSlices, len(m.Profiles))
	}
	for _, p := range m.Profiles {
		if p.Name == "" || p.MemoryUnits < 1 || p.ComputeSlices < 1 ||
			p.ComputeSlices > m.ComputeSlices || p.MaxPerGPU < 1 || len(p.Starts) == 0 {
			return fmt.Errorf("model %s: profile %q needs a name, units, compute slices up to %d, a maximum and starts",
				m.Key, p.Name, m.ComputeSlices)
		}
		for _, s := range p.Starts {
			if s < 0 || s > m.MemoryUnits-p.MemoryUnits {
				return fmt.Errorf("model %s: profile %s at start %d lies outside the %d units of the board",
					m.Key, p.Name, s, m.MemoryUnits)
			}
		}
	}
	return nil
}

// HostInfo is a host as its driver describes it.
type HostInfo struct {
	Name     string            `json:"name"`
	Driver   string            `json:"driver"`     // the driver that reports it
	CPUMilli int64             `json:"cpu_milli"`  // thousandths of a core
	MemMiB   int64             `json:"memory_mib"` // host memory
	Labels   map[string]string `json:"labels,omitempty"`
	GPUs     []GPUInfo         `json:"gpus"`
	// Sharing is how tasks share its GPUs: SharingMPS, SharingReplicas, or "" for time-slicing. It can change
	// between reports, which affects only new shares.
	Sharing string `json:"sharing,omitempty"`
}

// LabelTainted is in the HostInfo.Labels of a Kubernetes node with a taint that gpupool's own pods do not tolerate.
const LabelTainted = "tainted"

// SharingMPS is the HostInfo.Sharing of a host whose shares are MPS clients with a memory cap.
const SharingMPS = "mps"

// SharingReplicas is the HostInfo.Sharing of a host whose GPUs are time-sliced replicas: its device
// plugin offers each physical GPU several times, so a task that holds one is not alone on it.
const SharingReplicas = "replicas"

// GPUInfo is a GPU as its driver describes it.
type GPUInfo struct {
	ID    string `json:"id"` // UUID
	Model string `json:"model"`
	// NVLink names the GPU's NVLink domain within its host. GPUs without a name are assumed to be connected to
	// each other.
	NVLink string `json:"nvlink_domain,omitempty"`
	// Capabilities may change from one report to the next.
	Capabilities Capabilities `json:"capabilities,omitzero"`
}

// Same reports whether both describe the same device.
func (g GPUInfo) Same(o GPUInfo) bool { return g.ID == o.ID && g.Model == o.Model }

// Has reports whether a GPU is in the host.
func (h *HostInfo) Has(g GPUInfo) bool { return slices.ContainsFunc(h.GPUs, g.Same) }
