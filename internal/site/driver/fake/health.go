package fake

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Judge lets the driver want something done with a GPU, in place of what it wanted
// before; gpu.VerdictNone is the all-clear. What stands on the GPU goes on. For a GPU
// that does not answer there is LoseGPU.
func (d *Driver) Judge(v driver.Verdict) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.verdicts[v.GPUID] = v
}

// Fault lets the hardware report a fault of a program. One that comes at the time of
// another of its GPU, or before it, comes a nanosecond after it.
func (d *Driver) Fault(f driver.Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.reported[f.GPUID] = driver.AppendFault(d.faults.reported[f.GPUID], f)
}

// Share says how tasks share the GPUs of all hosts from now on: gpu.SharingMPS, or ""
// for time slices.
func (d *Driver) Share(how string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.sharing = how
}

// ails adds what is wrong with a GPU to what is observed.
func (d *Driver) ails(inv *driver.Inventory, id string) {
	if why := d.hw.boards[id].lost; why != "" {
		inv.Verdicts = append(inv.Verdicts, driver.Verdict{GPUID: id, Do: gpu.VerdictBroken, Why: why})
	} else if v := d.faults.verdicts[id]; v.Do != gpu.VerdictNone {
		inv.Verdicts = append(inv.Verdicts, v)
	}
	inv.Faults = append(inv.Faults, d.faults.reported[id]...)
}
