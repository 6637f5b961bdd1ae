// Package inventory owns the hardware: hosts, GPU models, GPU health and faults. It keeps the placement index
// consistent with them. It changes by applying facts (journaled state changes), each in time proportional to the GPUs
// of one host.
package inventory

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Inventory is the known hardware. Hosts and GPUs are identified by their numbers in the cluster.
type Inventory struct {
	cluster   *placement.Cluster
	timers    *timer.Heap
	models    []gpu.Model // reported by drivers
	health    map[int]GPUHealthChanged
	faults    map[int]GPUFaults
	downSince map[int]work.Time // by host; only hosts that are down
	dirty     []int             // GPUs whose leases must be reconciled with their health
}

// New returns an empty inventory that maintains the hosts and GPUs of c.
func New(c *placement.Cluster, timers *timer.Heap) *Inventory {
	return &Inventory{
		cluster:   c,
		timers:    timers,
		health:    map[int]GPUHealthChanged{},
		faults:    map[int]GPUFaults{},
		downSince: map[int]work.Time{},
	}
}

// Apply applies one of this package's facts.
func (inv *Inventory) Apply(now work.Time, f any) {
	switch f := f.(type) {
	case ModelLearned:
		inv.cluster.SetModel(f.Model)
		inv.models = append(slices.DeleteFunc(inv.models, func(m gpu.Model) bool { return m.Key == f.Model.Key }), f.Model)
	case HostJoined:
		inv.cluster.AddHost(f.Host, f.Pool)
	case HostInfoReplaced:
		inv.applyHostInfoReplaced(f)
	case HostAvailabilityChanged:
		inv.cluster.SetUsable(f.Host, f.Up, false) // false: it is not cordoned
		delete(inv.downSince, f.Host)
		if !f.Up {
			inv.downSince[f.Host] = now
		}
	case HostPoolChanged:
		inv.cluster.SetPool(f.Host, f.Pool)
	case HostSharingChanged:
		inv.cluster.Hosts[f.Host].Info.Sharing = f.Sharing
	case NodeSetChanged:
		inv.cluster.NodeSets[f.Name] = f.Hosts
		if len(f.Hosts) == 0 {
			delete(inv.cluster.NodeSets, f.Name)
		}
	case GPUHealthChanged:
		inv.applyHealth(f)
	case Faulted:
		inv.faults[f.GPU] = GPUFaults{f.GPU, inv.faults[f.GPU].Count + 1, f.Record()}
	}
}

func (inv *Inventory) applyHostInfoReplaced(f HostInfoReplaced) {
	if n := f.Host; n < len(inv.cluster.Hosts) {
		h := inv.cluster.Hosts[n]
		// Forget the health and faults of GPUs that were removed or replaced.
		for i, number := range h.GPUs {
			if at := slices.Index(f.GPUs, number); at < 0 || !f.Info.GPUs[at].Same(h.Info.GPUs[i]) {
				delete(inv.health, number)
				delete(inv.faults, number)
			}
		}
	}
	if f.Info.Name == "" { // The host is being removed.
		delete(inv.downSince, f.Host)
	}
	inv.cluster.SetHost(f.Host, f.Info, f.Pool, f.GPUs)
}

// Faults returns the faults that were reported on a GPU.
func (inv *Inventory) Faults(n int) GPUFaults { return inv.faults[n] }

// DownSince returns when a host went down, and false if it has not.
func (inv *Inventory) DownSince(host int) (work.Time, bool) {
	since, down := inv.downSince[host]
	return since, down
}

// Devices is the part of a snapshot that describes GPU models, unhealthy GPUs, faults and node sets.
type Devices struct {
	Models []gpu.Model        `json:"models"`
	GPUs   []GPUHealthChanged `json:"gpus"`
	Faults []GPUFaults        `json:"faults,omitempty"`

	NodeSets map[string][]string `json:"node_sets,omitempty"`
}

// Host is a host in a snapshot.
type Host struct {
	Info      gpu.HostInfo `json:"info"`
	Pool      string       `json:"pool"`
	Up        bool         `json:"up"`
	GPUs      []int        `json:"numbers,omitempty"` // GPU numbers
	DownSince work.Time    `json:"away,omitempty"`    // 0 if it is up
}

// SnapshotDevices returns the devices, which are valid until the next Apply.
func (inv *Inventory) SnapshotDevices() Devices {
	d := Devices{Models: inv.models, NodeSets: inv.cluster.NodeSets}
	for _, g := range inv.cluster.GPUs {
		if x, known := inv.health[g.Number]; known && !g.Removed() {
			d.GPUs = append(d.GPUs, x)
		}
		if f, known := inv.faults[g.Number]; known && !g.Removed() {
			d.Faults = append(d.Faults, f)
		}
	}
	return d
}

// SnapshotHosts copies the hosts.
func (inv *Inventory) SnapshotHosts() (out []Host) {
	for _, h := range inv.cluster.Hosts {
		out = append(out, Host{h.Info, h.Pool, h.Up, h.GPUs, inv.downSince[h.Number]})
	}
	return out
}

// Restore loads the hardware of a snapshot. Apply the snapshot's GPU models first.
func (inv *Inventory) Restore(hosts []Host, d Devices) {
	for i, h := range hosts {
		inv.cluster.SetHost(i, h.Info, h.Pool, h.GPUs)
		inv.cluster.SetUsable(i, h.Up, false) // false: it is not cordoned
		if !h.Up && h.Info.Name != "" {       // A host without a name has been removed.
			inv.downSince[i] = h.DownSince
		}
	}
	maps.Copy(inv.cluster.NodeSets, d.NodeSets)
	for _, g := range d.GPUs {
		inv.applyHealth(g)
	}
	for _, f := range d.Faults {
		inv.faults[f.GPU] = f
	}
}

type (
	// ModelLearned states a GPU model as a driver reported it.
	ModelLearned struct {
		Model gpu.Model `json:"model"`
	}

	// HostJoined states a new host; it gets the next numbers for itself and its GPUs.
	HostJoined struct {
		Host gpu.HostInfo `json:"host"`
		Pool string       `json:"pool"`
	}

	// HostInfoReplaced replaces a host's description and GPU numbers. An empty name removes the host.
	HostInfoReplaced struct {
		Host   int          `json:"host"`
		Info   gpu.HostInfo `json:"info"`
		Pool   string       `json:"pool,omitempty"`
		GPUs   []int        `json:"gpus,omitempty"`
		Reason string       `json:"why,omitempty"`
	}

	// HostAvailabilityChanged states whether a host can be used.
	HostAvailabilityChanged struct {
		Host   int         `json:"host"`
		Up     bool        `json:"up"`
		Reason work.Reason `json:"reason"`
	}

	// HostPoolChanged states that a host belongs to another pool.
	HostPoolChanged struct {
		Host int    `json:"host"`
		Pool string `json:"pool"`
	}

	// GPUHealthChanged states the complete health record of a GPU. The inventory and its snapshots store the latest one
	// as the GPU's current state. A verdict is a request by an operator or a driver, such as to cordon or drain the GPU.
	GPUHealthChanged struct {
		GPU              int        `json:"gpu"`
		Health           gpu.Health `json:"health"`
		AllocFailures    int        `json:"strikes,omitempty"` // consecutive failures to create slices
		Crashes          int        `json:"crashes,omitempty"` // quarantines for tasks that fail only on this GPU
		QuarantinedUntil work.Time  `json:"until,omitempty"`   // 0 if it is not quarantined
		Reason           string     `json:"why,omitempty"`     // explains Health

		QuarantineReason string         `json:"doubt,omitempty"` // kept even while a verdict overrides Reason
		OperatorVerdict  *VerdictRecord `json:"operator,omitempty"`
		DriverVerdict    *VerdictRecord `json:"driver,omitempty"`
		Since            work.Time      `json:"since,omitempty"` // when Health last changed; 0 if unknown

		// Overruled is the driver's precaution that an operator has lifted. Its By and At are the operator's.
		Overruled *VerdictRecord `json:"overruled,omitempty"`
	}

	// HostSharingChanged states how a host shares GPUs; see gpu.HostInfo.Sharing.
	HostSharingChanged struct {
		Host    int    `json:"host"`
		Sharing string `json:"sharing,omitempty"`
	}

	// NodeSetChanged states the hosts of a node set, sorted. A node set is a group of hosts that a request can name.
	// Without hosts the set is dropped.
	NodeSetChanged struct {
		Name  string   `json:"name"`
		Hosts []string `json:"hosts,omitempty"`
	}

	// Faulted records a GPU error that a task's process caused.
	Faulted struct {
		GPU         int          `json:"gpu"`
		At          work.Time    `json:"at"` // with GPU, identifies the fault
		Code        string       `json:"code"`
		Description string       `json:"what,omitempty"`
		Owner       work.Owner   `json:"owner,omitzero"`   // whose slice was hit; zero = not known
		Reason      *work.Reason `json:"reason,omitempty"` // why the task ended, if it had ended already
	}
)

// Kind names the fact in the journal and in the event stream.
func (ModelLearned) Kind() string            { return "model.learned" }
func (HostJoined) Kind() string              { return "host.joined" }  // see ModelLearned.Kind
func (HostInfoReplaced) Kind() string        { return "host.set" }     // see ModelLearned.Kind
func (HostAvailabilityChanged) Kind() string { return "host.changed" } // see ModelLearned.Kind
func (HostPoolChanged) Kind() string         { return "host.moved" }   // see ModelLearned.Kind
func (GPUHealthChanged) Kind() string        { return "gpu.changed" }  // see ModelLearned.Kind
func (HostSharingChanged) Kind() string      { return "host.shares" }  // see ModelLearned.Kind
func (NodeSetChanged) Kind() string          { return "host.nodeset" } // see ModelLearned.Kind
func (Faulted) Kind() string                 { return "gpu.faulted" }  // see ModelLearned.Kind

// FaultRecord is a stored GPU error that a task's process caused.
type FaultRecord struct {
	At          work.Time   `json:"at"`
	GPU         int         `json:"gpu"`
	Task        work.TaskID `json:"task,omitempty"` // 0 = not known
	Epoch       uint32      `json:"epoch,omitempty"`
	Code        string      `json:"code"`
	Description string      `json:"what,omitempty"`
}

// String describes the fault.
func (f FaultRecord) String() string {
	if f.Description == "" {
		return f.Code
	}
	return f.Code + " (" + f.Description + ")"
}

// Record converts the fault to its stored form.
func (f Faulted) Record() FaultRecord {
	return FaultRecord{At: f.At, GPU: f.GPU, Task: f.Owner.Task, Epoch: f.Owner.Epoch, Code: f.Code, Description: f.Description}
}

// GPUFaults holds the number of faults reported on a GPU, and the latest one.
type GPUFaults struct {
	GPU   int         `json:"gpu"`
	Count int         `json:"count"`
	Last  FaultRecord `json:"last"`
}
