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

// health holds the XID errors since the last reboot. It is stored in health.json, because NVML reports an XID only once
// and its verdict must survive a server restart. The JSON keys are persisted; do not rename them.
type health struct {
	file   string
	Boot   string               `json:"boot"`
	Active map[string]activeXID `json:"ails"` // the most severe unresolved XID of each GPU
	faults map[string][]driver.Fault
	Counts map[int]int `json:"seen"` // by XID

	identifyErr error // why a GPU could not be identified at start-up; not set for a lost GPU
}

// activeXID is an XID that makes a GPU unhealthy.
type activeXID struct {
	XID int       `json:"xid"`
	At  time.Time `json:"at"`
}

const (
	faultRetention = time.Hour
	// xidSettleTime is how long to wait after an XID before trusting NVML's report that no recovery action is needed.
	xidSettleTime = time.Minute
	// slowdownThreshold is how long a hardware slowdown must last to cordon a GPU.
	slowdownThreshold = 30 * time.Second
	// After maxQueryFailures consecutive failures, a GPU is cordoned and polled only every queryBackoff.
	maxQueryFailures = 3
	queryBackoff     = time.Minute
)

// slowdownMask are the clock event reasons for hardware thermal slowdown and power brake. Power caps and software
// throttling are not faults.
const slowdownMask = 0x40 | 0x80

func (h *health) load(file, boot string) error {
	h.file = file
	if err := readJSON(file, h); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if h.Boot != boot || h.Active == nil { // a reboot resets every GPU
		h.Boot = boot
		h.Active = map[string]activeXID{}
		h.Counts = map[int]int{}
	}
	h.faults = map[string][]driver.Fault{}
	return nil
}

// recordXIDs logs and stores new XID events.
func (d *Driver) recordXIDs(events []protocol.Event) error {
	if len(events) == 0 {
		return nil
	}
	for _, e := range events {
		policy, known := xids[e.XID]
		if !known {
			policy.description = "unclassified"
		}
		o := d.parts.onGPU(e.GPU).affectedOwner(e)
		d.opts.Log.Warn("the driver reports an XID", "xid", e.XID, "what", policy.description, "gpu", e.GPU, "part", o.String())
		d.mu.Lock()
		d.health.Counts[e.XID]++
		if policy.appFault {
			f := driver.Fault{GPUID: e.GPU, At: e.At, Owner: o, Code: fmt.Sprintf("XID %d", e.XID), Description: policy.description}
			d.health.faults[e.GPU] = driver.AppendFault(d.health.faults[e.GPU], f)
		}
		// An XID that affects the GPU's health replaces the active one, unless that is more severe.
		if old, active := d.health.Active[e.GPU]; policy.verdict != gpu.VerdictNone &&
			(!active || severity(policy.verdict) >= severity(xids[old.XID].verdict)) {
			d.health.Active[e.GPU] = activeXID{XID: e.XID, At: e.At}
		}
		d.mu.Unlock()
	}
	return d.saveHealth()
}

func (d *Driver) saveHealth() error {
	d.saveMu.Lock()
	defer d.saveMu.Unlock()
	d.mu.Lock()
	h := health{Boot: d.health.Boot, Active: maps.Clone(d.health.Active), Counts: maps.Clone(d.health.Counts)}
	d.mu.Unlock()
	return writeJSON(d.health.file, h)
}

func severity(v gpu.Verdict) int { return slices.Index(gpu.Verdicts(), v) }

// diagnosis accumulates the most severe verdict for a GPU.
type diagnosis struct {
	driver.Verdict
	hostFault string // identifies this GPU's fault if it puts the whole host in doubt; see Verdict.HostFaults
}

// escalate replaces the verdict if the new one is more severe.
func (d *diagnosis) escalate(verdict gpu.Verdict, reason, repair string) {
	if severity(verdict) > severity(d.Action) {
		d.Action = verdict
		d.Reason = reason
		d.Remedy = repair
	}
}

// diagnose returns a GPU's verdict, and whether its active XID has been resolved. Driver.mu is held.
//
// The verdict is what the scheduler must do with the GPU: nothing, cordon it, drain it, or treat it as broken.
// c.state.RecoveryAction is what NVML recommends, such as a GPU reset. It is 0 if none is needed, and -1 if NVML does
// not report one.
func (h *health) diagnose(c *card, now time.Time) (diag diagnosis, resolved bool) {
	diag.GPUID = c.UUID
	if c.absent && h.identifyErr != nil {
		diag.escalate(gpu.VerdictCordon, "it could not be identified: "+h.identifyErr.Error(), "check nvidia-smi, then restart gpupool")
		return diag, false
	}
	if c.absent {
		diag.escalate(gpu.VerdictBroken, "NVML no longer lists it",
			"check the kernel log (dmesg), then reboot; if it was removed on purpose, start the server once with --exclude "+c.UUID)
		return diag, false
	}

	resolved = h.checkXID(&diag, c, now)

	// Check that it responds to queries.
	switch {
	case c.queryError != "" && c.lost: // nvidia-smi cannot reach it either, so a reset is not possible.
		diag.escalate(gpu.VerdictBroken, "it does not respond: "+c.queryError, c.repairAdvice(remedyReboot))
	case c.queryFailures >= maxQueryFailures || c.queryError != "" && c.state == nil:
		// Only cordon the GPU: NVML can block for minutes while a process pins host memory, and fails after a driver
		// upgrade, but running CUDA programs are unaffected in both cases.
		diag.escalate(gpu.VerdictCordon, "it does not respond: "+c.queryError,
			"check nvidia-smi; after a driver upgrade, reboot once the running tasks have ended")
	}

	if c.state != nil {
		h.checkReportedState(&diag, c, now)
	}
	if c.disabledReason != "" {
		diag.Excluded = c.excluded && diag.Action == gpu.VerdictNone
		diag.escalate(gpu.VerdictCordon, c.disabledReason, c.disabledRemedy)
	}
	return diag, resolved
}

// checkXID escalates diag for the GPU's most severe unresolved XID, or reports that this has now been resolved.
func (h *health) checkXID(diag *diagnosis, c *card, now time.Time) (resolved bool) {
	active, ok := h.Active[c.UUID]
	if !ok {
		return false
	}
	policy := xids[active.XID]
	if policy.remedy == remedyReset && c.state != nil && c.state.RecoveryAction < 0 {
		policy.remedy = remedyReboot // Drivers before 565 do not report whether a reset has cleared the error.
	}
	// An XID that needs a GPU reset is resolved once NVML no longer asks for recovery. Others last until a reboot.
	resolved = c.state != nil && c.queryError == "" && c.state.RecoveryAction == 0 &&
		now.Sub(active.At) > xidSettleTime && policy.remedy == remedyReset
	if !resolved {
		diag.escalate(policy.verdict, fmt.Sprintf("XID %d (%s)", active.XID, policy.description), c.repairAdvice(policy.remedy))
		if policy.hostWide {
			diag.hostFault = fmt.Sprintf("%s@%d", c.UUID, active.At.UnixNano())
		}
	}
	return resolved
}

// checkReportedState escalates diag for the problems that NVML last reported. c.state must not be nil.
func (h *health) checkReportedState(diag *diagnosis, c *card, now time.Time) {
	state := c.state
	if policy := recoveryActions[state.RecoveryAction]; policy.verdict != gpu.VerdictNone {
		diag.escalate(policy.verdict, policy.description, c.repairAdvice(policy.remedy))
		if policy.hostWide && diag.hostFault == "" {
			diag.hostFault = c.UUID + "@" + h.Boot // NVML gives no time, and the request lasts until a reboot.
		}
	}
	switch {
	case state.RemapFailed:
		diag.escalate(gpu.VerdictCordon, "memory row remapping failed", c.repairAdvice(remedyReplace))
	case state.RemapPending:
		diag.escalate(gpu.VerdictCordon, "a memory row remapping is pending", c.repairAdvice(remedyReset))
	case state.RecoveryAction < 0 && state.UncorrectedECCErrors > 0: // The driver is too old to report a recovery action.
		diag.escalate(gpu.VerdictCordon, fmt.Sprintf("%d uncorrected ECC errors", state.UncorrectedECCErrors),
			c.repairAdvice(remedyReset))
	}
	if state.FabricProblem != "" {
		diag.escalate(gpu.VerdictCordon, state.FabricProblem, "check Fabric Manager, and the Fabric section of nvidia-smi -q")
	}
	if !c.slowdownSince.IsZero() && now.Sub(c.slowdownSince) >= slowdownThreshold {
		diag.escalate(gpu.VerdictCordon, "hardware slowdown (thermal or power brake)",
			"check its cooling and power: nvidia-smi -q -d PERFORMANCE,TEMPERATURE,POWER")
	}
}

// repairAdvice returns the instructions for applying a remedy to the drained GPU.
func (c *card) repairAdvice(r remedy) string {
	switch r {
	case remedyReset:
		return fmt.Sprintf("systemctl stop gpupool; nvidia-smi --gpu-reset -i %d; systemctl start gpupool", c.info.Index)
	case remedyReboot:
		return "reboot the machine"
	case remedyReplace:
		return "have the GPU replaced"
	case remedyNone:
	}
	return ""
}
