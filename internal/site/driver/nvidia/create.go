package nvidia

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// This file allocates GPUs. A slice is a whole GPU, a share of one (by MPS or time-slicing), or a MIG instance. A part
// is all the slices of one task member, which is called its owner.
//
// Allocation has three steps, so that a retry after a crash can complete it: store the part's record as partCreating,
// create the slices, and store the record as partActive. driver.ErrPartiallyApplied means that the hardware may be
// partly changed, so the caller must free the part. GI and CI are MIG's GPU instance and compute instance.

// lockPart locks an owner, its current GPUs and the GPUs of the requested slices. It returns the unlock function.
func (d *Driver) lockPart(ctx context.Context, host string, o work.Owner, requested []driver.Slice) (func(), error) {
	if err := d.checkCall(ctx, host); err != nil {
		return nil, err
	}
	unlockOwner, err := d.locks.lock(ctx, "owner "+o.String())
	if err != nil {
		return nil, err
	}
	var gpus []string
	if r := d.parts.get(o); r != nil {
		gpus = r.gpuIDs()
	}
	for _, s := range requested {
		gpus = append(gpus, s.GPUID)
	}
	unlockGPUs, err := d.locks.lock(ctx, gpus...)
	if err != nil {
		unlockOwner()
		return nil, err
	}
	return func() { unlockGPUs(); unlockOwner() }, nil
}

// CreateSlices implements driver.Driver: it allocates p's slices. It writes the plan to disk before touching the
// hardware, and rolls back if a step fails.
func (d *Driver) CreateSlices(ctx context.Context, p driver.Part) ([]string, error) {
	devices, err := d.createOrUpdatePart(ctx, p)
	if err == nil {
		err = d.syncDeviceACLs()
	}
	if err != nil {
		return nil, err
	}
	return devices, nil
}

func (d *Driver) createOrUpdatePart(ctx context.Context, p driver.Part) ([]string, error) {
	release, err := d.lockPart(ctx, p.Host, p.Owner, p.Slices)
	if err != nil {
		return nil, err
	}
	defer release()
	ctx = context.WithoutCancel(ctx) // Do not abandon a half-applied change. Each NVML call has its own timeout.
	r := d.parts.get(p.Owner)
	switch {
	case r != nil && (r.Failure != "" || r.State == partFreeing):
		return nil, driver.ErrPartiallyApplied.Errorf("the state of %s is unclear (%s): free it first",
			p.Owner, cmp.Or(r.Failure, "it is partly freed"))
	case r != nil:
		return d.updateExistingPart(ctx, p, r.clone())
	case d.parts.wasFreed(p.Owner):
		return nil, driver.ErrFreed.Errorf("%s was already freed, and an owner is never reused", p.Owner)
	}
	return d.createNewPart(ctx, p)
}

// createNewPart plans and creates a part that has no record yet.
func (d *Driver) createNewPart(ctx context.Context, p driver.Part) ([]string, error) {
	plans, err := d.newGPUPlans(ctx, p, nil)
	if err != nil {
		return nil, err
	}
	r, err := d.plan(p, plans)
	if err != nil {
		return nil, err
	}
	if err := d.parts.put(r); err != nil {
		return nil, fmt.Errorf("cannot store the plan for %s, so nothing was created: %w", p.Owner, err)
	}
	return d.applyPlan(ctx, r, plans)
}

// updateExistingPart handles a CreateSlices for an owner that has a record: a retry, a resize, a plan interrupted by a
// crash, or instances lost in a GPU reset.
func (d *Driver) updateExistingPart(ctx context.Context, p driver.Part, r *partRecord) ([]string, error) {
	if r.State == partCreating && !r.matches(p) {
		return nil, driver.ErrPartiallyApplied.Errorf("%s was partly created with other slices: free it first", p.Owner)
	}
	if r.State == partActive && !r.anyMIG() {
		return d.resize(ctx, p, r)
	}
	plans, err := d.newGPUPlans(ctx, driver.Part{Owner: r.Owner, Host: r.Host, Slices: r.slices()}, r)
	if err != nil {
		return nil, err
	}

	found, migs := 0, 0 // migs counts the recorded MIG instances, and found those that still exist.
	for i := range r.Slices {
		if x := &r.Slices[i]; x.isMIG() {
			migs++
			if r.findInstance(x, plans[x.GPUID].state) != nil {
				found++
			}
		}
	}
	switch {
	case r.State == partCreating: // An earlier CreateSlices was interrupted.
		return d.applyPlan(ctx, r, plans)
	case found == migs: // The part is intact.
		return d.resize(ctx, p, r)
	case found > 0 || migs < len(r.Slices): // Some of its slices remain, so it cannot be created from scratch.
		return nil, driver.ErrPartiallyApplied.Errorf("only %d of the %d MIG instances of %s exist: free it first",
			found, migs, p.Owner)
	}

	d.opts.Log.Warn("recreating MIG instances that have disappeared", "part", p.Owner.String())
	if err := d.parts.remove(p.Owner); err != nil {
		return nil, err
	}
	return d.createNewPart(ctx, p)
}

func (r *partRecord) slices() (out []driver.Slice) {
	for _, p := range r.Slices {
		out = append(out, p.Slice)
	}
	return out
}

// matches reports whether a record has exactly the requested slices.
func (r *partRecord) matches(p driver.Part) bool {
	return slices.EqualFunc(r.Slices, p.Slices, func(x sliceRecord, s driver.Slice) bool { return sameSlice(x.requested(), s) })
}

// sameSlice compares the physical properties of two slices, ignoring the scheduler's bookkeeping.
func sameSlice(a, b driver.Slice) bool {
	return a.GPUID == b.GPUID && a.Mode == b.Mode && a.Profile == b.Profile && a.Start == b.Start && reflect.DeepEqual(a.Share, b.Share)
}

// applyPlan carries out the remaining steps of a plan, and rolls all of it back on failure.
func (d *Driver) applyPlan(ctx context.Context, r *partRecord, plans map[string]*gpuPlan) ([]string, error) {
	err := d.createMissingSlices(ctx, r, plans)
	if err == nil {
		r.State = partActive
		r.Preexisting = nil // This list of earlier instances is needed only to recover an interrupted plan.
		err = d.parts.put(r)
		if err == nil {
			return r.devices(), nil
		}
		err = fmt.Errorf("cannot record that %s was created: %w", r.Owner, err)
		r.State = partCreating
	}

	if rollbackErr := d.tearDown(ctx, r); rollbackErr != nil {
		r.Failure = fmt.Sprintf("it was partly created (%v), and the rollback failed: %v", err, rollbackErr)
		if e := d.parts.put(r); e != nil {
			d.opts.Log.Error("cannot record that a part was partly created", "part", r.Owner.String(), "err", e)
		}
		return nil, driver.ErrPartiallyApplied.Errorf("%s", r.Failure)
	}
	if e := d.parts.remove(r.Owner); e != nil {
		return nil, errors.Join(err, e)
	}
	d.stopUnusedMPS(r)
	// After a successful rollback, the state of the hardware is known again.
	if e, ok := errors.AsType[*driver.Error](err); ok && e.Code == driver.ErrPartiallyApplied {
		return nil, driver.ErrHardware.Errorf("%s; rolled back", e.Msg)
	}
	return nil, err
}

// createMissingSlices creates the missing slices. On failure it marks the ones that certainly have no instance, so that
// the rollback does not destroy a foreign instance at the same placement.
func (d *Driver) createMissingSlices(ctx context.Context, r *partRecord, plans map[string]*gpuPlan) error {
	for i := range r.Slices {
		slice := &r.Slices[i]
		err := d.setMode(ctx, plans[slice.GPUID], slice.isMIG())
		if err == nil {
			err = plans[slice.GPUID].checkProfile(slice)
		}
		if err == nil {
			err = d.createSlice(ctx, r, slice, plans[slice.GPUID])
		}
		if err != nil {
			// GIKnown with a GI of -1 means that no instance was created. The failed slice is not marked if NVML did
			// not answer, because the call may have taken effect.
			if _, outcomeUnknown := errors.AsType[*noResponseError](err); !outcomeUnknown && !slice.GIKnown {
				slice.GI, slice.GIKnown = -1, true
			}
			for j := i + 1; j < len(r.Slices); j++ { // This call did not reach the later slices.
				if later := &r.Slices[j]; later.isMIG() && !later.GIKnown &&
					r.findInstance(later, plans[later.GPUID].state) == nil {
					later.GI, later.GIKnown = -1, true
				}
			}
			return driverError(fmt.Sprintf("cannot prepare %s (%s)", slice.Slice.Slice, slice.GPUID), err)
		}
	}
	return nil
}

// createSlice starts the MPS daemon or creates the MIG instance that a slice needs.
func (d *Driver) createSlice(ctx context.Context, r *partRecord, slice *sliceRecord, plan *gpuPlan) error {
	if slice.Mode == gpu.ModeShared && !r.TimeSliced {
		return d.mps.ensureRunning(ctx, slice.GPUID)
	}
	if !slice.isMIG() || slice.StaticInstance { // A static instance exists already.
		return nil
	}

	if instance := r.findInstance(slice, plan.state); instance != nil { // Resume a plan that a crash interrupted.
		if len(instance.Procs) > 0 || len(instance.CIs) > 1 {
			// The instance may be gpupool's or someone else's. NVML did respond, but noResponseError is the type that
			// createMissingSlices treats as an unknown outcome, so it does not record that no instance exists.
			return &noResponseError{
				op:     protocol.OpCreateGI,
				gpu:    slice.GPUID,
				reason: fmt.Sprintf("instance %d occupies its placement and is in use", instance.ID),
			}
		}
		slice.GI, slice.GIKnown = instance.ID, true
		if len(instance.CIs) == 1 {
			slice.CI, slice.UUID = instance.CIs[0].ID, instance.CIs[0].UUID
			return nil
		}
	} else {
		resp, err := d.nvml.call(ctx, protocol.Request{
			Op:      protocol.OpCreateGI,
			GPU:     slice.GPUID,
			Profile: slice.ProfileID,
			Start:   slice.Start,
			Size:    slice.Size,
		})
		if isNVMLError(err, protocol.NoPermission, protocol.NotSupported, protocol.FunctionNotFound) {
			d.noteMIGFailure(plan.card, migFailure{reason: "creating a MIG instance failed: " + err.Error(), onInstanceCreate: true}, err)
		}
		if err != nil {
			return err
		}
		slice.GI, slice.GIKnown = resp.GI, true
	}

	resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpCreateCI, GPU: slice.GPUID, GI: slice.GI})
	if err != nil {
		return err
	}
	if resp.UUID == "" {
		return driver.ErrHardware.Errorf("the driver gave MIG instance %d of GPU %s no UUID", slice.GI, slice.GPUID)
	}
	slice.CI, slice.UUID = resp.CI, resp.UUID
	return nil
}

// resize records new sizes for an active part. The hardware is not touched, because limits are applied when a
// process starts.
func (d *Driver) resize(ctx context.Context, p driver.Part, r *partRecord) ([]string, error) {
	if r.matches(p) {
		return r.devices(), nil
	}
	if len(p.Slices) != len(r.Slices) {
		return nil, driver.ErrIllegal.Errorf("%s has %d slices, not %d: free it and allocate for a new owner",
			p.Owner, len(r.Slices), len(p.Slices))
	}

	resized := r.clone()
	for i, s := range p.Slices {
		switch old := r.Slices[i]; {
		case s.GPUID != old.GPUID:
			return nil, driver.ErrIllegal.Errorf("%s is on GPU %s, not %s: free it and allocate for a new owner",
				p.Owner, old.GPUID, s.GPUID)
		case sameSlice(s, old.requested()):
			continue
		case old.isMIG() || s.Mode == gpu.ModeMIG:
			return nil, driver.ErrIllegal.Errorf("a MIG instance cannot be resized: free %s and allocate for a new owner", p.Owner)
		}
		resized.Slices[i].Slice = s
	}

	// Check that the new sizes fit beside the other parts on these GPUs.
	plans, err := d.newGPUPlans(ctx, p, r)
	if err != nil {
		return nil, err
	}
	for _, s := range resized.slices() {
		if s.Mode != gpu.ModeMIG {
			if err := plans[s.GPUID].add(s.Slice); err != nil {
				return nil, err
			}
		}
	}
	for _, s := range p.Slices {
		if s.Mode == gpu.ModeShared && !r.TimeSliced {
			if err := d.mps.ensureRunning(ctx, s.GPUID); err != nil {
				return nil, driverError("cannot create the share on GPU "+s.GPUID, err)
			}
		}
	}

	if err := d.parts.put(resized); err != nil {
		return nil, err
	}
	d.stopUnusedMPS(resized)
	return resized.devices(), nil
}
