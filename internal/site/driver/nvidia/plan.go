package nvidia

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// gpuPlan tracks the capacity of one GPU while a new part (one task member's GPU slices) is planned. It is built from
// NVML's state and the other parts' records.
// A slice is a whole GPU, a MIG instance, or a share (a fraction without MIG). A GPU has only one kind at a time.
type gpuPlan struct {
	card        *card
	state       *protocol.GPUState
	otherSlices int   // slices of other parts
	whole       bool  // the GPU is allocated whole
	sharedMilli int   // total compute of the shares, in thousandths of the GPU
	sharedMiB   int64 // total memory of the shares
	shares      int
	planned     []gpu.MIGInstance      // this part's instances
	existing    []protocol.GPUInstance // all other instances, including those that gpupool did not create

	claimedGIs []int // IDs of the instances that tasks hold
}

// newGPUPlans queries the GPUs of a part and returns their plans by UUID. The owner's current slices count as free.
func (d *Driver) newGPUPlans(ctx context.Context, p driver.Part, own *partRecord) (map[string]*gpuPlan, error) {
	out := map[string]*gpuPlan{}
	for _, s := range p.Slices {
		if out[s.GPUID] != nil {
			continue
		}
		c := d.card(s.GPUID)
		switch {
		case c == nil:
			return nil, driver.ErrNoDevice.Errorf("host %s has no GPU %s", p.Host, s.GPUID)
		case c.absent:
			return nil, driver.ErrLost.Errorf("GPU %s has disappeared", s.GPUID)
		case c.disabledReason != "":
			return nil, driver.ErrForbidden.Errorf("GPU %s may not be used: %s", s.GPUID, c.disabledReason)
		}

		state, err := d.queryState(ctx, c)
		if err != nil {
			return nil, asQueryError(driverError("cannot query GPU "+s.GPUID, err))
		}
		plan := &gpuPlan{card: c, state: state}
		d.mu.Lock()
		c.state = state
		d.mu.Unlock()
		for _, held := range d.parts.onGPU(s.GPUID).slices {
			if held.part.Owner != p.Owner {
				plan.addExisting(held.sliceRecord)
			}
		}

		// Collect the MIG instances that do not belong to own, the owner's current record. own is nil for a new part.
		for i := range state.GIs {
			if own == nil || !slices.ContainsFunc(own.Slices, func(held sliceRecord) bool {
				return held.isMIG() && held.GPUID == s.GPUID && own.findInstance(&held, state) == &state.GIs[i]
			}) {
				plan.existing = append(plan.existing, state.GIs[i])
			}
		}
		out[s.GPUID] = plan
	}
	return out, nil
}

// asQueryError downgrades ErrPartiallyApplied for a read-only call, which cannot have left partial state.
func asQueryError(err error) error {
	if e, ok := errors.AsType[*driver.Error](err); ok && e.Code == driver.ErrPartiallyApplied {
		return driver.ErrHardware.Errorf("%s; nothing was changed", e.Msg)
	}
	return err
}

// addExisting adds a slice that another part holds on the GPU.
func (plan *gpuPlan) addExisting(p *sliceRecord) {
	plan.otherSlices++
	switch p.Mode {
	case gpu.ModeWhole:
		plan.whole = true
	case gpu.ModeShared:
		plan.addShare(p.Slice.Slice)
	case gpu.ModeMIG, gpu.ModeFree: // Instances are counted from NVML's state.
		plan.claimedGIs = append(plan.claimedGIs, p.GI)
	}
}

func (plan *gpuPlan) addShare(s work.Slice) {
	plan.sharedMilli += s.Share.Milli
	plan.sharedMiB += s.Share.MemMiB
	plan.shares++
}

// add adds a slice to the plan, or returns why it does not fit.
func (plan *gpuPlan) add(s work.Slice) error {
	id := plan.card.UUID
	switch s.Mode {
	case gpu.ModeMIG:
		return plan.addMIG(s)
	case gpu.ModeWhole:
		if plan.whole || plan.shares > 0 {
			return driver.ErrOverlap.Errorf("GPU %s is in use", id)
		}
	case gpu.ModeShared:
		switch {
		case s.Share == nil || s.Share.Milli < 1 || s.Share.MemMiB < 0:
			return driver.ErrIllegal.Errorf("a share needs at least 1/1000 of the compute, and memory that is not negative")
		case plan.whole:
			return driver.ErrOverlap.Errorf("GPU %s is allocated whole", id)
		case s.Share.Milli > 1000-plan.sharedMilli || s.Share.MemMiB > plan.card.Model.MemoryMiB-plan.sharedMiB:
			return driver.ErrOverlap.Errorf("a share of %d/1000 and %d MiB does not fit: %d/1000 and %d of %d MiB are allocated",
				s.Share.Milli, s.Share.MemMiB, plan.sharedMilli, plan.sharedMiB, plan.card.Model.MemoryMiB)
		}
	default:
		return driver.ErrIllegal.Errorf("cannot create a slice in mode %q", s.Mode)
	}
	if n := len(plan.existing) + len(plan.planned); n > 0 {
		return driver.ErrMode.Errorf("GPU %s has %d MIG instances: it can be used whole or shared once they are destroyed", id, n)
	}
	if s.Mode == gpu.ModeWhole {
		plan.whole = true
	} else {
		plan.addShare(s)
	}
	return nil
}

// addMIG adds a MIG instance to the plan. Its memory range must not overlap another instance's, and the GPU must stay
// within its compute slices and within the profile's maximum number of instances.
func (plan *gpuPlan) addMIG(s work.Slice) error {
	m := plan.card.Model
	i := plan.card.geometry.ProfileIndex(s.Profile)
	switch {
	case i < 0:
		return driver.ErrIllegal.Errorf("%s has no profile %s", m.Key, s.Profile)
	case !slices.Contains(m.Profiles[i].Starts, s.Start):
		return driver.ErrIllegal.Errorf("%s cannot be placed at %d; its placements are %v",
			s.Profile, s.Start, m.Profiles[i].Starts)
	case plan.whole || plan.shares > 0:
		return driver.ErrMode.Errorf("GPU %s is in use without MIG: instances can be created once it is free", plan.card.UUID)
	}

	p := m.Profiles[i]
	// Both totals start with the new instance. addNeighbor adds another instance to them, or fails if their memory
	// ranges overlap. Starts and units are in MIG memory slices.
	compute, sameProfile := p.ComputeSlices, 1
	addNeighbor := func(name string, profileID, start, units int) error {
		if start < s.Start+p.MemoryUnits && s.Start < start+units {
			return driver.ErrOverlap.Errorf("%s at %d would overlap %s at %d", p.Name, s.Start, name, start)
		}
		if q, known := profileByID(m, profileID); known {
			compute += q.ComputeSlices
		}
		if profileID == p.ID {
			sameProfile++
		}
		return nil
	}
	for _, g := range plan.existing {
		if err := addNeighbor(fmt.Sprintf("instance %d", g.ID), g.Profile, g.Start, g.Size); err != nil {
			return err
		}
	}
	for _, x := range plan.planned {
		q, _ := m.Profile(x.Profile)
		if err := addNeighbor(q.Name, q.ID, x.Start, q.MemoryUnits); err != nil {
			return err
		}
	}

	if compute > m.ComputeSlices || sameProfile > p.MaxPerGPU {
		return driver.ErrOverlap.Errorf("%s at %d needs more compute slices than are left", p.Name, s.Start)
	}
	plan.planned = append(plan.planned, gpu.MIGInstance{Profile: p.Name, Start: s.Start})
	return nil
}

// checkIdle returns ErrInUse if a GPU without allocations has processes.
func (plan *gpuPlan) checkIdle(tenant string, mode gpu.Mode) error {
	procs := plan.state.Procs
	if mode == gpu.ModeWhole {
		procs = blockingProcesses(tenant, procs)
	}
	if plan.otherSlices == 0 && len(procs) > 0 {
		return driver.ErrInUse.Errorf("GPU %s is used by %d processes that gpupool did not start (%s): end them",
			plan.card.UUID, len(procs), formatPIDs(procs))
	}
	return nil
}

// plan checks that all slices of a part fit, and returns the record to create them from.
func (d *Driver) plan(p driver.Part, plans map[string]*gpuPlan) (*partRecord, error) {
	r := &partRecord{
		Owner:       p.Owner,
		Tenant:      p.Tenant,
		Host:        p.Host,
		Boot:        d.bootID,
		State:       partCreating,
		TimeSliced:  p.TimeSliced,
		User:        p.User,
		Preexisting: map[string][]int{},
	}
	for _, s := range p.Slices {
		plan := plans[s.GPUID]
		slice := d.resolveSlice(s, plan)
		var err error
		if slice.StaticInstance {
			err = plan.claimStaticInstance(&slice)
		} else {
			err = plan.add(slice.Slice.Slice) // A sliceRecord wraps a driver.Slice, which wraps a work.Slice.
		}
		if err := cmp.Or(err, plan.checkIdle(p.Tenant, s.Mode)); err != nil {
			return nil, err
		}
		r.Slices = append(r.Slices, slice)
		// MPS serves one Unix user at a time, so a second user's share is time-sliced instead.
		r.TimeSliced = r.TimeSliced || s.Mode == gpu.ModeShared && d.parts.onGPU(s.GPUID).mpsServesOtherUser(r.User)

		// Record the existing instances, so that crash recovery can tell them from those created for this part.
		r.Preexisting[s.GPUID] = nil
		for _, g := range plan.state.GIs {
			r.Preexisting[s.GPUID] = append(r.Preexisting[s.GPUID], g.ID)
		}
	}
	return r, nil
}
