package nvidia

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// look reads the state of a GPU.
func (d *Driver) look(ctx context.Context, c *card) (*protocol.GPUState, error) {
	got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpState, GPU: c.UUID, On: c.at.HasMIG})
	if err != nil {
		return nil, err
	}
	l := got.State
	if d.wsl { // NVML cannot list the processes of this Linux there (CUDA on WSL user guide)
		l.Procs, l.NoProcs = nil, whyWSL
	}
	dropBystanders(l, d.o.Ignore)
	if l.NoMemory != "" && l.NoProcs == "" {
		l.UsedMiB = memory(l.Procs)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	locateInstances(c.Model, l.GIs)
	return l, nil
}

// find gives the instance that a slice became, or nil. Where its ids are not known, as
// after a crash, it is the one at its place that was not there before.
func (r *record) find(p *piece, l *protocol.GPUState) *protocol.GPUInstance {
	for i := range l.GIs {
		g := &l.GIs[i]
		if !p.Borrowed && g.Start != p.Start || g.Profile != p.ProfileID { // see locateInstances
			continue
		}
		if p.Made && g.ID == p.GI && (p.UUID == "" || len(g.CIs) == 0 || slices.ContainsFunc(g.CIs, func(c protocol.ComputeInstance) bool { return c.UUID == p.UUID })) {
			return g
		}
		if !p.Made && r.State != standing && !slices.Contains(r.Before[p.GPUID], g.ID) {
			return g
		}
	}
	return nil
}

// card finds a GPU of this machine, or nil.
func (d *Driver) card(id string) *card {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cards[id]
}
