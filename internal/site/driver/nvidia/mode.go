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

// setMode brings a GPU into the MIG mode that a slice needs. If that fails, the mode is reported as
// fixed from then on, so the next attempt is planned for the mode that the GPU is in.
func (d *Driver) setMode(ctx context.Context, b *bay, mig bool) error {
	if b.l.MIG == mig || !b.c.at.HasMIG {
		return nil
	}
	verb, flag := "disable", 0
	if mig {
		verb, flag = "enable", 1
	}
	if b.c.Model.SlowMode {
		return driver.Errorf(driver.ErrMode, "cannot %s MIG on GPU %s: on %s that needs a GPU reset, which gpupool never does; stop what uses the GPU, then run nvidia-smi -i %d -mig %d",
			verb, b.c.UUID, b.c.Model.Arch, b.c.at.Index, flag)
	}
	err := d.switchMode(ctx, b, mig)
	if err == nil {
		d.o.Log.Info("changed the MIG mode", "gpu", b.c.UUID, "enabled", mig)
		b.c.migUsed = time.Time{}
		if mig {
			b.c.migUsed = time.Now()
		}
		return d.modeChanged(ctx, b.c, mig)
	}
	why := err.Error()
	switch {
	case isFault(err, protocol.InUse):
		why = "another program has the GPU open, such as DCGM or a desktop (gpupool doctor lists them)"
	case isFault(err, protocol.ResetRequired):
		why = "on this machine that needs a GPU reset, which gpupool never does"
	}
	d.noteMIGFailure(b.c, migFailure{why: "changing the MIG mode failed: " + why}, err)
	if isFault(err, protocol.InUse, protocol.ResetRequired) || errors.Is(err, errModeUnchanged) {
		return driver.Errorf(driver.ErrMode, "cannot %s MIG on GPU %s: %s", verb, b.c.UUID, why)
	}
	return err
}

// migLinger is how long MIG stays on after the last slice, so that a series of small tasks changes the mode once.
const migLinger = time.Minute

// restoreMode disables MIG on an empty GPU where gpupool enabled it, and returns the GPU's state. A monitoring agent
// that opens the GPU later would prevent that, and so block tasks that need several GPUs.
func (d *Driver) restoreMode(ctx context.Context, c *card, l *protocol.GPUState) *protocol.GPUState {
	b := &bay{c: c, l: l}
	switch {
	case c.migUsed.IsZero():
	case len(l.GIs)+len(d.parts.on(c.UUID).parts) > 0:
		c.migUsed = time.Now()
	case time.Since(c.migUsed) >= migLinger:
		c.migUsed = time.Time{}
		_ = d.setMode(context.WithoutCancel(ctx), b, false) // A failure shows in the GPU's capabilities.
	}
	return b.l
}

var errModeUnchanged = errors.New("the driver accepted the new mode but did not apply it")

func (d *Driver) switchMode(ctx context.Context, b *bay, mig bool) error {
	id := b.c.UUID
	_, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpSetMIG, GPU: id, On: mig})
	if isFault(err, protocol.InUse, protocol.ResetRequired) { // the mode is now pending, and would change at the next reset
		if _, undo := d.lib.call(ctx, protocol.Request{Op: protocol.OpSetMIG, GPU: id, On: b.l.MIG}); undo != nil {
			d.o.Log.Warn("cannot take back a pending MIG mode", "gpu", id, "err", undo)
		}
	}
	if err != nil {
		return err
	}
	l, err := d.look(ctx, b.c)
	if err != nil {
		return unchanged(explain("cannot query GPU "+id, err))
	}
	d.mu.Lock()
	b.l, b.c.last = l, l
	d.mu.Unlock()
	if l.MIG != mig {
		return errModeUnchanged
	}
	return nil
}

// modeChanged learns what NVML tells only in one mode: MIG profiles with MIG on, NVLink peers with MIG off.
func (d *Driver) modeChanged(ctx context.Context, c *card, mig bool) error {
	if !mig {
		d.learnPeers(ctx, c)
		return nil
	}
	if c.Settled {
		return nil
	}
	d.learnGeometry(ctx, c)
	if err := d.saveMachine(); err != nil {
		return fmt.Errorf("cannot store the MIG profiles of GPU %s: %w", c.UUID, err)
	}
	return nil
}

// checkProfile refuses an instance that was planned from the built-in table, if the profiles that the
// driver has listed since do not allow it.
func (b *bay) checkProfile(p *piece) error {
	if !p.mig() {
		return nil
	}
	q, ok := profileByID(b.c.Model, p.ProfileID)
	if ok && q.Name == p.Profile && q.Units == p.Size && slices.Contains(q.Starts, p.Start) {
		return nil
	}
	return driver.Errorf(driver.ErrIllegal, "the driver's MIG profiles of GPU %s differ from the built-in table (%s); they are used from now on", b.c.UUID, differs(b.c.Model))
}
