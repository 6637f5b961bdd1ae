package nvidia

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// setMode enables or disables MIG on a GPU. If that fails, the mode is reported as unchangeable for a back-off period,
// so that the scheduler plans its next attempt for the GPU's current mode.
func (d *Driver) setMode(ctx context.Context, plan *gpuPlan, mig bool) error {
	if plan.state.MIG == mig || !plan.card.info.HasMIG {
		return nil
	}
	verb, flag := "disable", 0
	if mig {
		verb, flag = "enable", 1
	}
	if plan.card.Model.MIGChangeNeedsReset {
		return driver.ErrMode.Errorf("cannot %s MIG on GPU %s: on %s that needs a GPU reset, which gpupool never does; "+
			"stop what uses the GPU, then run nvidia-smi -i %d -mig %d",
			verb, plan.card.UUID, plan.card.Model.Arch, plan.card.info.Index, flag)
	}
	err := d.switchMode(ctx, plan, mig)
	if err == nil {
		d.opts.Log.Info("changed the MIG mode", "gpu", plan.card.UUID, "enabled", mig)
		// migLastUsed is set only if gpupool has enabled MIG. It tells disableMIGIfUnused to turn MIG off later.
		plan.card.migLastUsed = time.Time{}
		if mig {
			plan.card.migLastUsed = time.Now()
		}
		return d.refreshAfterModeChange(ctx, plan.card, mig)
	}
	reason := err.Error()
	switch {
	case isNVMLError(err, protocol.InUse):
		reason = "another program has the GPU open, such as DCGM or a desktop (gpupool doctor lists them)"
	case isNVMLError(err, protocol.ResetRequired):
		reason = "on this machine that needs a GPU reset, which gpupool never does"
	}
	d.noteMIGFailure(plan.card, migFailure{reason: "changing the MIG mode failed: " + reason}, err)
	if isNVMLError(err, protocol.InUse, protocol.ResetRequired) || errors.Is(err, errModeUnchanged) {
		return driver.ErrMode.Errorf("cannot %s MIG on GPU %s: %s", verb, plan.card.UUID, reason)
	}
	return err
}

// migLinger is how long MIG stays on after the last slice, so that a series of small tasks changes the mode once.
const migLinger = time.Minute

// disableMIGIfUnused disables MIG on a GPU where gpupool enabled it, once the GPU has been empty for migLinger, and
// returns the GPU's state. It does not wait until a task needs that: by then a monitoring agent may have opened the
// GPU, which prevents the change and so blocks multi-GPU tasks.
func (d *Driver) disableMIGIfUnused(ctx context.Context, c *card, state *protocol.GPUState) *protocol.GPUState {
	plan := &gpuPlan{card: c, state: state}
	switch {
	case c.migLastUsed.IsZero(): // gpupool has not enabled MIG on it.
	case len(state.GIs)+len(d.parts.onGPU(c.UUID).parts) > 0: // It still has MIG instances or allocations.
		c.migLastUsed = time.Now()
	case time.Since(c.migLastUsed) >= migLinger:
		c.migLastUsed = time.Time{}
		_ = d.setMode(context.WithoutCancel(ctx), plan, false /* mig */) // A failure shows in the GPU's capabilities.
	}
	return plan.state
}

var errModeUnchanged = errors.New("the driver accepted the new mode but did not apply it")

// switchMode asks NVML for the new MIG mode, refreshes plan.state, and checks that the mode has taken effect.
func (d *Driver) switchMode(ctx context.Context, plan *gpuPlan, mig bool) error {
	id := plan.card.UUID
	_, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpSetMIG, GPU: id, MIG: mig})
	if isNVMLError(err, protocol.InUse, protocol.ResetRequired) { // the mode is now pending, and would change at the next reset
		if _, revertErr := d.nvml.call(ctx, protocol.Request{Op: protocol.OpSetMIG, GPU: id, MIG: plan.state.MIG}); revertErr != nil {
			d.opts.Log.Warn("cannot revert a pending MIG mode", "gpu", id, "err", revertErr)
		}
	}
	if err != nil {
		return err
	}
	state, err := d.queryState(ctx, plan.card)
	if err != nil {
		return asQueryError(driverError("cannot query GPU "+id, err))
	}
	d.mu.Lock()
	plan.state, plan.card.state = state, state
	d.mu.Unlock()
	if state.MIG != mig {
		return errModeUnchanged
	}
	return nil
}

// refreshAfterModeChange runs the queries that work in only one mode: MIG profiles with MIG on, NVLink peers with MIG
// off.
func (d *Driver) refreshAfterModeChange(ctx context.Context, c *card, mig bool) error {
	if !mig {
		d.learnPeers(ctx, c)
		return nil
	}
	if c.GeometryFromNVML {
		return nil
	}
	d.learnGeometry(ctx, c)
	if err := d.saveMachine(); err != nil {
		return fmt.Errorf("cannot store the MIG profiles of GPU %s: %w", c.UUID, err)
	}
	return nil
}

// checkProfile checks a planned MIG instance against the GPU's current profiles. The plan may rest on the built-in
// table, while NVML reported different profiles once MIG was enabled.
func (plan *gpuPlan) checkProfile(planned *sliceRecord) error {
	if !planned.isMIG() {
		return nil
	}
	profile, ok := profileByID(plan.card.Model, planned.ProfileID)
	if ok && profile.Name == planned.Profile &&
		profile.MemoryUnits == planned.Size && slices.Contains(profile.Starts, planned.Start) {
		return nil
	}
	return driver.ErrIllegal.Errorf("the driver's MIG profiles of GPU %s differ from the built-in table (%s); they are used from now on",
		plan.card.UUID, diffFromBuiltin(plan.card.Model))
}
