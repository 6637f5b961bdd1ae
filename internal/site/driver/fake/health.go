package fake

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// SetVerdict replaces a GPU's health verdict; gpu.VerdictNone clears it. Unlike LoseGPU, it does not affect
// allocations.
func (d *Driver) SetVerdict(v driver.Verdict) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.verdicts[v.GPUID] = v
}

// Fault injects an application fault. Its time is advanced if necessary to keep the GPU's faults in order.
func (d *Driver) Fault(f driver.Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.reported[f.GPUID] = driver.AppendFault(d.faults.reported[f.GPUID], f)
}

// SetSharing sets the sharing mode of all hosts: gpu.SharingMPS, or "" for time-slicing.
func (d *Driver) SetSharing(mode string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.sharing = mode
}

// appendHealth adds a GPU's verdict and faults to an inventory.
func (d *Driver) appendHealth(inv *driver.Inventory, id string) {
	if reason := d.hw.boards[id].lostReason; reason != "" {
		inv.Verdicts = append(inv.Verdicts, driver.Verdict{GPUID: id, Action: gpu.VerdictBroken, Reason: reason})
	} else if v := d.faults.verdicts[id]; v.Action != gpu.VerdictNone {
		inv.Verdicts = append(inv.Verdicts, v)
	}
	inv.Faults = append(inv.Faults, d.faults.reported[id]...)
}
