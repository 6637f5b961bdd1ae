package inventory

import (
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Assignment is the node and the devices that the scheduling engine gave to one member (pod) of a task. A work.Owner
// identifies the member.
type Assignment struct {
	Host   string
	GPUs   []string              // empty if the member is admitted by quota only
	budget *podinfo.HostRequests // the allocated CPU and memory; an in-place resize may exceed it
}

// AssignDevices validates and records the GPUs of a member, and returns their device IDs. kube-scheduler counts them
// only once the pod is bound.
func (inv *Inventory) AssignDevices(p driver.Part) ([]string, error) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[p.Host]
	if n == nil {
		return nil, driver.ErrNoDevice.Errorf("there is no node %s", p.Host)
	}
	assignment := Assignment{Host: p.Host}
	for _, s := range p.Slices {
		i := slices.IndexFunc(n.host.GPUs, func(g gpu.GPUInfo) bool { return g.ID == s.GPUID })
		switch {
		case i < 0:
			return nil, driver.ErrNoDevice.Errorf("there is no GPU %s", s.GPUID)
		case !sliceExists(n.models[n.host.GPUs[i].Model], s.Slice):
			return nil, driver.ErrIllegal.Errorf("%s was requested, but gpupool does not repartition a cluster's GPUs", s.Slice)
		}
		assignment.GPUs = append(assignment.GPUs, deviceOf(s))
	}
	for _, id := range assignment.GPUs {
		if o := inv.holder[id]; inv.isAssigned(id) && o != p.Owner {
			return nil, driver.ErrOverlap.Errorf("%s still holds GPU %s, which is assigned to %s", o, id, p.Owner)
		}
	}
	inv.assignLocked(p.Owner, assignment)
	return assignment.GPUs, nil
}

// Assign replaces a member's assignment.
func (inv *Inventory) Assign(o work.Owner, assignment Assignment) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.assignLocked(o, assignment)
}

// AssignIfUnknown recovers an assignment from a running pod after a restart.
func (inv *Inventory) AssignIfUnknown(o work.Owner, assignment Assignment) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if _, known := inv.assignments[o]; !known {
		inv.assignLocked(o, assignment)
	}
}

func (inv *Inventory) assignLocked(o work.Owner, assignment Assignment) {
	assignment.budget = inv.assignments[o].budget
	inv.unassignLocked(o)
	inv.assignments[o] = assignment
	for _, id := range assignment.GPUs {
		inv.holder[id] = o
	}
}

// Unassign removes a member's assignment.
func (inv *Inventory) Unassign(o work.Owner) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.unassignLocked(o)
}

func (inv *Inventory) unassignLocked(o work.Owner) {
	for _, id := range inv.assignments[o].GPUs {
		if inv.holder[id] == o {
			delete(inv.holder, id)
		}
	}
	delete(inv.assignments, o)
}

// SetCPUAndMemoryBudget records the CPU and memory that the engine has given to an adopted member, which is a pod that
// gpupool did not create.
func (inv *Inventory) SetCPUAndMemoryBudget(o work.Owner, s runner.Spec) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	assignment := inv.assignments[o]
	assignment.Host = s.Host
	assignment.budget = &podinfo.HostRequests{CPUMilli: s.CPUMilli, MemoryBytes: s.MemoryMiB * podinfo.MiB}
	inv.assignments[o] = assignment
}

// Assignments returns a copy of all assignments.
func (inv *Inventory) Assignments() map[work.Owner]Assignment {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return maps.Clone(inv.assignments)
}

// isAssigned reports whether a device is assigned. The caller holds the lock.
func (inv *Inventory) isAssigned(id string) bool {
	_, held := inv.holder[id]
	return held
}

// holdsDevices reports whether the engine accounts for a member's GPUs on a node. The caller holds the lock.
func (inv *Inventory) holdsDevices(o work.Owner, node string) bool {
	p := inv.assignments[o]
	return p.Host == node && len(p.GPUs) > 0
}

// DevicesOf returns the device IDs of slices, which are whole GPUs or MIG instances.
func DevicesOf(all []driver.Slice) (names []string) {
	for _, s := range all {
		names = append(names, deviceOf(s))
	}
	return names
}

// NumbersOf strips the node name from device IDs and joins them, as the value of podinfo.AnnotationGPUNumbers.
func NumbersOf(ids []string) string {
	out := make([]string, len(ids))
	for i, id := range ids {
		_, out[i], _ = strings.Cut(id, "/")
	}
	return strings.Join(out, ",")
}
