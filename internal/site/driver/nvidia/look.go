package nvidia

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// look reads the state of a GPU.
func (d *Driver) look(ctx context.Context, c *card) (*protocol.GPUState, error) {
	got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpState, GPU: c.UUID, On: c.at.HasMIG})
	if err != nil {
		return nil, err
	}
	l := got.Look
	if d.wsl { // NVML cannot list the processes of this Linux there (CUDA on WSL user guide)
		l.Procs, l.NoProcs = nil, whyWSL
	}
	d.dropBystanders(l)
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

// pieceOn returns the piece that an instance is, or nil.
func (d *Driver) pieceOn(gpuID string, g *protocol.GPUInstance, l *protocol.GPUState) *piece {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.parts {
		for i := range r.Slices {
			if p := &r.Slices[i]; p.GPUID == gpuID && p.mig() && r.find(p, l) == g {
				return p
			}
		}
	}
	return nil
}

// foreign lists the instances on a GPU that gpupool did not create.
func (d *Driver) foreign(c *card, l *protocol.GPUState) (out []protocol.GPUInstance) {
	for i := range l.GIs {
		if p := d.pieceOn(c.UUID, &l.GIs[i], l); p == nil || p.Borrowed {
			out = append(out, l.GIs[i])
		}
	}
	return out
}

// users counts the parts that have something of a GPU.
func (d *Driver) users(gpuID string) (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.parts {
		if slices.ContainsFunc(r.Slices, func(p piece) bool { return p.GPUID == gpuID }) {
			n++
		}
	}
	return n
}

// sharers counts the shares on a GPU that use MPS where there is one, of all but one owner.
func (d *Driver) sharers(gpuID string, except work.Owner) (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for o, r := range d.parts {
		for _, p := range r.Slices {
			if o != except && p.GPUID == gpuID && p.Mode == gpu.ModeShared && !r.Turns {
				n++
			}
		}
	}
	return n
}

// servesAnother reports whether programs of another Unix user share a GPU by MPS: it serves one at a
// time, and lets the others wait until all of that one's have ended.
func (d *Driver) servesAnother(u *work.User, gpuID string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.parts {
		same := r.User == u || r.User != nil && u != nil && r.User.UID == u.UID
		if !same && !r.Turns && slices.ContainsFunc(r.Slices, func(p piece) bool { return p.GPUID == gpuID && p.Mode == gpu.ModeShared }) {
			return true
		}
	}
	return false
}

// record gives what is kept of an owner, or nil. It never changes: others read it too.
func (d *Driver) record(o work.Owner) *record {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.parts[o]
}

// keep writes a record and shows a copy of it.
func (d *Driver) keep(r *record) error {
	if err := d.store.put(r); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.parts[r.Owner] = r.clone()
	return nil
}

func (r *record) clone() *record {
	c := *r
	c.Slices = slices.Clone(r.Slices)
	return &c
}

// forget removes a record. That it is gone from the disk comes first: what is shown as
// free must not come back.
func (d *Driver) forget(o work.Owner) error {
	if err := d.store.drop(o); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.parts, o)
	return nil
}

// card finds a GPU of this machine, or nil.
func (d *Driver) card(id string) *card {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cards[id]
}
