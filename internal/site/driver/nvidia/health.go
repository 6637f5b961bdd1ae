package nvidia

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// health is what the driver reported of GPUs since the machine was started, in
// health.json: an XID is told once, and what follows from it lasts.
type health struct {
	file   string
	Boot   string        `json:"boot"`
	Ails   map[string]xa `json:"ails"` // by GPU: the weightiest that is not over
	faults map[string][]driver.Fault
	Seen   map[int]int `json:"seen"` // XIDs, how often

	unidentified error // why a GPU that NVML counts could not be identified at the start, unless it is lost
}

// xa is an XID that a GPU ails from.
type xa struct {
	XID int       `json:"xid"`
	At  time.Time `json:"at"`
}

// Bounds of what is told.
const (
	faultsFor = time.Hour
	// settleFor is how long after an XID the driver's word that nothing is to be done
	// is not believed yet.
	settleFor = time.Minute
	// hotFor is how long the hardware must hold clocks down before it counts.
	hotFor = 30 * time.Second
	// looksFailed in a row cordon a GPU, which is then queried only every retryAfter.
	looksFailed = 3
	retryAfter  = time.Minute
)

// Bits of clock event reasons: the hardware's own brakes. A cap by power or by the
// software is no fault.
const hotBits = 0x40 | 0x80

func (h *health) load(file, boot string) error {
	h.file = file
	if err := getFile(file, h); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if h.Boot != boot || h.Ails == nil { // a reboot resets every GPU
		h.Boot, h.Ails, h.Seen = boot, map[string]xa{}, map[int]int{}
	}
	h.faults = map[string][]driver.Fault{}
	return nil
}

// hear takes in the XIDs that were reported since the last time.
func (d *Driver) hear(events []protocol.Event) error {
	if len(events) == 0 {
		return nil
	}
	for _, e := range events {
		x, known := xids[e.XID]
		if !known {
			x.what = "unclassified"
		}
		o := d.parts.on(e.GPU).ownerHitBy(e)
		d.o.Log.Warn("the driver reports an XID", "xid", e.XID, "what", x.what, "gpu", e.GPU, "part", o.String())
		d.mu.Lock()
		d.health.Seen[e.XID]++
		if x.fault {
			f := driver.Fault{GPUID: e.GPU, At: e.At, Owner: o, Code: fmt.Sprintf("XID %d", e.XID), What: x.what}
			d.health.faults[e.GPU] = driver.AppendFault(d.health.faults[e.GPU], f)
		}
		if old, ails := d.health.Ails[e.GPU]; x.do != gpu.VerdictNone && (!ails || weight(x.do) >= weight(xids[old.XID].do)) {
			d.health.Ails[e.GPU] = xa{XID: e.XID, At: e.At}
		}
		d.mu.Unlock()
	}
	return d.saveHealth()
}

func (d *Driver) saveHealth() error {
	d.saving.Lock()
	defer d.saving.Unlock()
	d.mu.Lock()
	h := health{Boot: d.health.Boot, Ails: maps.Clone(d.health.Ails), Seen: maps.Clone(d.health.Seen)}
	d.mu.Unlock()
	return putFile(d.health.file, h)
}

func weight(v gpu.Verdict) int { return slices.Index(gpu.Verdicts(), v) }

// ailment is a verdict in the making.
type ailment struct {
	driver.Verdict
	host bool
}

func (a *ailment) worse(do gpu.Verdict, why, mend string) {
	if weight(do) > weight(a.Do) {
		a.Do, a.Why, a.Mend = do, why, mend
	}
}

// judge says what is to be done with a GPU. Driver.mu is held.
func (h *health) judge(c *card, now time.Time) (a ailment, over bool) {
	a.GPUID = c.UUID
	if c.absent && h.unidentified != nil {
		a.worse(gpu.VerdictCordon, "it could not be identified: "+h.unidentified.Error(), "check nvidia-smi, then restart gpupool")
		return a, false
	}
	if c.absent {
		a.worse(gpu.VerdictBroken, "NVML no longer lists it", "check the kernel log (dmesg), then reboot")
		return a, false
	}
	if x, ails := h.Ails[c.UUID]; ails {
		row := xids[x.XID]
		if row.mend == reset && c.last != nil && c.last.Recovery < 0 {
			row.mend = reboot // drivers before 565 do not say whether a reset was done, and has helped
		}
		over = c.last != nil && c.fault == "" && c.last.Recovery == 0 && now.Sub(x.At) > settleFor && row.mend == reset
		if !over {
			a.worse(row.do, fmt.Sprintf("XID %d (%s)", x.XID, row.what), c.cure(row.mend))
			a.host = row.host
		}
	}
	switch {
	case c.fault != "" && c.lost: // nvidia-smi cannot reach it either, so a reset is not possible.
		a.worse(gpu.VerdictBroken, "it does not respond: "+c.fault, c.cure(reboot))
	case c.failed >= looksFailed || c.fault != "" && c.last == nil:
		// NVML blocks for minutes while a process pins host memory, and fails after a driver upgrade. CUDA programs
		// run on through both.
		a.worse(gpu.VerdictCordon, "it does not respond: "+c.fault, "check nvidia-smi; after a driver upgrade, reboot once the running tasks have ended")
	}
	if l := c.last; l != nil {
		if row := recovery[l.Recovery]; row.do != gpu.VerdictNone {
			a.worse(row.do, row.what, c.cure(row.mend))
			a.host = a.host || row.host
		}
		switch {
		case l.RemapFailed:
			a.worse(gpu.VerdictCordon, "memory row remapping failed", c.cure(replace))
		case l.RemapPending:
			a.worse(gpu.VerdictCordon, "a memory row remapping is pending", c.cure(reset))
		case l.Recovery < 0 && l.ECC > 0: // a driver that does not say what is to be done
			a.worse(gpu.VerdictCordon, fmt.Sprintf("%d uncorrected ECC errors", l.ECC), c.cure(reset))
		}
		if l.Fabric != "" {
			a.worse(gpu.VerdictCordon, l.Fabric, "check Fabric Manager, and the Fabric section of nvidia-smi -q")
		}
		if !c.hotSince.IsZero() && now.Sub(c.hotSince) >= hotFor {
			a.worse(gpu.VerdictCordon, "hardware slowdown (thermal or power brake)", "check its cooling and power: nvidia-smi -q -d PERFORMANCE,TEMPERATURE,POWER")
		}
	}
	if c.why != "" {
		a.worse(gpu.VerdictCordon, c.why, "")
	}
	return a, over
}

// cure is the command that mends the GPU once it is empty.
func (c *card) cure(r remedy) string {
	switch r {
	case reset:
		return fmt.Sprintf("systemctl stop gpupool; nvidia-smi --gpu-reset -i %d; systemctl start gpupool", c.at.Index)
	case reboot:
		return "reboot the machine"
	case replace:
		return "have the GPU replaced"
	case none:
	}
	return ""
}
