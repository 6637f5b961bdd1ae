package nvidia

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// queryState reads the state of a GPU from NVML, without the processes that the driver ignores.
func (d *Driver) queryState(ctx context.Context, c *card) (*protocol.GPUState, error) {
	resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpState, GPU: c.UUID, MIG: c.info.HasMIG})
	if err != nil {
		return nil, err
	}
	state := resp.State
	if d.wsl { // NVML cannot list processes under WSL2 (CUDA on WSL user guide).
		state.Procs, state.ProcsError = nil, whyWSL
	}
	dropIgnoredProcesses(state, d.opts.Ignore)
	// If NVML reports no total, add up the memory of the processes.
	if state.MemoryUsageError != "" && state.ProcsError == "" {
		state.UsedMiB = totalUsedMiB(state.Procs)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	locateInstances(c.Model, state.GIs)
	return state, nil
}

// findInstance returns the MIG instance of a slice, or nil. If the instance's IDs were never recorded, as after a
// crash, it returns the instance at the planned placement, unless that existed before the plan was made.
//
// The record r is that plan: the driver stores it before it creates any instance, and marks it partActive once all exist.
func (r *partRecord) findInstance(slice *sliceRecord, state *protocol.GPUState) *protocol.GPUInstance {
	for i := range state.GIs {
		instance := &state.GIs[i]
		// The placement and the profile must match. The placement of a static instance, which gpupool did not create,
		// is not compared, because locateInstances may have guessed it.
		if !slice.StaticInstance && instance.Start != slice.Start ||
			instance.Profile != slice.ProfileID {
			continue
		}

		// If the IDs were recorded, they must match. NVML reuses GPU instance IDs, so the compute instance's
		// UUID is compared too, where both sides have one.
		if slice.GIKnown && instance.ID == slice.GI &&
			(slice.UUID == "" || len(instance.CIs) == 0 ||
				slices.ContainsFunc(instance.CIs, func(c protocol.ComputeInstance) bool { return c.UUID == slice.UUID })) {
			return instance
		}

		// The IDs were never recorded, so accept an instance that has appeared since the plan was made.
		if !slice.GIKnown && r.State != partActive && !slices.Contains(r.Preexisting[slice.GPUID], instance.ID) {
			return instance
		}
	}
	return nil
}

// card returns the GPU with a UUID, or nil.
func (d *Driver) card(id string) *card {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cards[id]
}
