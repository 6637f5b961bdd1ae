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

// Free implements driver.Driver. It goes on where an earlier one stopped.
func (d *Driver) Free(ctx context.Context, host string, o work.Owner) error {
	if err := d.freePart(ctx, host, o); err != nil {
		return err
	}
	if err := d.lockOut(); err != nil { // tried again at the next look
		d.o.Log.Error("cannot revoke access to released GPUs", "part", o.String(), "err", err)
	}
	return nil
}

func (d *Driver) freePart(ctx context.Context, host string, o work.Owner) error {
	release, err := d.hold(ctx, host, o, nil)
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

func (d *Driver) free(ctx context.Context, r *record) error {
	if r.State == standing {
		r = r.clone()
		r.State = freeing
		if err := d.parts.put(r); err != nil {
			return fmt.Errorf("cannot record that %s is being freed, so nothing was changed: %w", r.Owner, err)
		}
	}
	if err := d.tear(ctx, r); err != nil {
		return err
	}
	if err := d.parts.remove(r.Owner); err != nil {
		return err
	}
	d.quitMPS(r)
	return nil
}

// tear destroys what stands of a part, last slice first. While a process uses any of
// it, all of it stays.
func (d *Driver) tear(ctx context.Context, r *record) error {
	looks := map[string]*protocol.GPUState{}
	for _, id := range r.on() {
		c := d.card(id)
		if c == nil || c.absent {
			continue // gone with the GPU
		}
		l, err := d.look(ctx, c)
		if isFault(err, protocol.GPULost) {
			continue // a reset leaves nothing
		}
		if err != nil {
			return explain("cannot query GPU "+id, err)
		}
		looks[id] = l
	}
	for i := range r.Slices {
		if l := looks[r.Slices[i].GPUID]; l != nil {
			if err := d.unused(r, &r.Slices[i], l); err != nil {
				return err
			}
		}
	}
	for i := range slices.Backward(r.Slices) {
		p := &r.Slices[i]
		if l := looks[p.GPUID]; l != nil && p.mig() && !p.Borrowed {
			if g := r.find(p, l); g != nil {
				if err := d.destroy(ctx, p.GPUID, *g); err != nil {
					stuck := r.clone()
					stuck.Why = err.Error() // This cordons the GPU, so that users see why it is not free.
					return cmp.Or(d.parts.put(stuck), err)
				}
			}
		}
	}
	return nil
}

// unused refuses while a process is on a slice.
func (d *Driver) unused(r *record, p *piece, l *protocol.GPUState) error {
	var procs []protocol.Process
	switch p.Mode {
	case gpu.ModeMIG:
		if g := r.find(p, l); g != nil {
			procs = g.Procs
		}
	case gpu.ModeWhole:
		procs = l.Procs
	case gpu.ModeShared:
		procs = d.parts.on(p.GPUID).procsOf(r.Owner, l.Procs)
	case gpu.ModeFree:
	}
	procs = withoutStrays(r.Owner, procs)
	if len(procs) > 0 {
		return driver.Errorf(driver.ErrInUse, "%d processes still use the slice of %s on GPU %s (%s)", len(procs), r.Owner, p.GPUID, pids(procs))
	}
	return nil
}

// destroy takes an instance away: what is in it first. What is gone already is success.
func (d *Driver) destroy(ctx context.Context, gpuID string, g protocol.GPUInstance) error {
	began := false
	step := func(what string, q protocol.Request) error {
		q.GPU = gpuID
		_, err := d.lib.call(ctx, q)
		switch {
		case err == nil:
			began = true
			return nil
		case isFault(err, protocol.NotFound):
			return nil
		case isFault(err, protocol.InUse) && began:
			return driver.Errorf(driver.ErrUnclear, "%s of GPU %s is still in use after its compute instances were destroyed: %s; free it again", what, gpuID, err)
		}
		return explain(fmt.Sprintf("cannot destroy %s of GPU %s", what, gpuID), err)
	}
	for _, c := range g.CIs {
		if err := step(fmt.Sprintf("compute instance %d of MIG instance %d", c.ID, g.ID), protocol.Request{Op: protocol.OpDestroyCI, GI: g.ID, CI: c.ID}); err != nil {
			return err
		}
	}
	return step(fmt.Sprintf("MIG instance %d", g.ID), protocol.Request{Op: protocol.OpDestroyGI, GI: g.ID})
}
