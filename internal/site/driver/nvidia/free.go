package nvidia

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Free implements driver.Driver. It resumes an interrupted Free.
func (d *Driver) Free(ctx context.Context, host string, o work.Owner) error {
	if err := d.freePart(ctx, host, o); err != nil {
		return err
	}
	if err := d.syncDeviceACLs(); err != nil { // The next Observe retries.
		d.opts.Log.Error("cannot revoke access to released GPUs", "part", o.String(), "err", err)
	}
	return nil
}

// freePart frees an owner's part (one task member's allocation). It marks the owner as freed even if it has no part, so
// that a late request to create the part is refused.
func (d *Driver) freePart(ctx context.Context, host string, o work.Owner) error {
	release, err := d.lockPart(ctx, host, o, nil)
	if err != nil {
		return err
	}
	defer release()
	ctx = context.WithoutCancel(ctx)
	if r := d.parts.get(o); r != nil {
		if err := d.free(ctx, r); err != nil {
			return err
		}
	}
	d.parts.markFreed(o)
	return nil
}

// free records the intent on disk before it changes the hardware, so that an interrupted call can be resumed.
func (d *Driver) free(ctx context.Context, r *partRecord) error {
	if r.State == partActive {
		r = r.clone()
		r.State = partFreeing
		if err := d.parts.put(r); err != nil {
			return fmt.Errorf("cannot record that %s is being freed, so nothing was changed: %w", r.Owner, err)
		}
	}
	if err := d.tearDown(ctx, r); err != nil {
		return err
	}
	if err := d.parts.remove(r.Owner); err != nil {
		return err
	}
	d.stopUnusedMPS(r)
	return nil
}

// tearDown destroys the MIG instances of a part in reverse order. It destroys nothing while any slice is in use.
func (d *Driver) tearDown(ctx context.Context, r *partRecord) error {
	states := map[string]*protocol.GPUState{}
	for _, id := range r.gpuIDs() {
		c := d.card(id)
		if c == nil || c.absent {
			continue
		}
		state, err := d.queryState(ctx, c)
		if isNVMLError(err, protocol.GPULost) {
			continue // Recovering the GPU takes a reset, which destroys its instances.
		}
		if err != nil {
			return driverError("cannot query GPU "+id, err)
		}
		states[id] = state
	}

	for i := range r.Slices {
		if state := states[r.Slices[i].GPUID]; state != nil {
			if err := d.checkUnused(r, &r.Slices[i], state); err != nil {
				return err
			}
		}
	}

	if d.opts.KeepMIG { // An instance from before that setting joins the static layout.
		return nil
	}
	// A static instance was not created by gpupool, so it is not destroyed.
	for i := range slices.Backward(r.Slices) {
		slice := &r.Slices[i]
		if state := states[slice.GPUID]; state != nil && slice.isMIG() && !slice.StaticInstance {
			if g := r.findInstance(slice, state); g != nil {
				if err := d.destroyInstance(ctx, slice.GPUID, *g); err != nil {
					stuck := r.clone()
					stuck.Failure = err.Error() // This cordons the GPU, so that users see why it is not free.
					return cmp.Or(d.parts.put(stuck), err)
				}
			}
		}
	}
	return nil
}

// checkUnused returns ErrInUse if a process is using a slice of part r. Processes of other tasks do not count.
func (d *Driver) checkUnused(r *partRecord, slice *sliceRecord, state *protocol.GPUState) error {
	var procs []protocol.Process
	switch slice.Mode {
	case gpu.ModeMIG:
		if g := r.findInstance(slice, state); g != nil {
			procs = g.Procs
		}
	case gpu.ModeWhole:
		procs = blockingProcesses(r.Tenant, state.Procs)
	case gpu.ModeShared:
		procs = d.parts.onGPU(slice.GPUID).procsOf(r.Owner, state.Procs)
	case gpu.ModeFree:
	}
	procs = withoutOtherTasks(r.Owner, procs)
	if len(procs) > 0 {
		return driver.ErrInUse.Errorf("%d processes still use the slice of %s on GPU %s (%s)",
			len(procs), r.Owner, slice.GPUID, formatPIDs(procs))
	}
	return nil
}

// destroyInstance destroys a GPU instance after its compute instances. A missing instance is not an error.
func (d *Driver) destroyInstance(ctx context.Context, gpuID string, g protocol.GPUInstance) error {
	destroyedAny := false
	step := func(what string, q protocol.Request) error {
		q.GPU = gpuID
		_, err := d.nvml.call(ctx, q)
		switch {
		case err == nil:
			destroyedAny = true
			return nil
		case isNVMLError(err, protocol.NotFound):
			return nil
		case isNVMLError(err, protocol.InUse) && destroyedAny:
			return driver.ErrPartiallyApplied.Errorf(
				"%s of GPU %s is still in use after its compute instances were destroyed: %s; free it again",
				what, gpuID, err)
		}
		return driverError(fmt.Sprintf("cannot destroy %s of GPU %s", what, gpuID), err)
	}
	for _, c := range g.CIs {
		if err := step(fmt.Sprintf("compute instance %d of MIG instance %d", c.ID, g.ID), protocol.Request{Op: protocol.OpDestroyCI, GI: g.ID, CI: c.ID}); err != nil {
			return err
		}
	}
	return step(fmt.Sprintf("MIG instance %d", g.ID), protocol.Request{Op: protocol.OpDestroyGI, GI: g.ID})
}
