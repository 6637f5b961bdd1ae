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

// hold begins a call on a part: it takes the locks of its owner and of its GPUs.
func (d *Driver) hold(ctx context.Context, host string, o work.Owner, more []driver.Slice) (func(), error) {
	if err := d.enter(ctx, host); err != nil {
		return nil, err
	}
	mine, err := d.locks.take(ctx, "owner "+o.String())
	if err != nil {
		return nil, err
	}
	var gpus []string
	if r := d.parts.get(o); r != nil {
		gpus = r.on()
	}
	for _, s := range more {
		gpus = append(gpus, s.GPUID)
	}
	theirs, err := d.locks.take(ctx, gpus...)
	if err != nil {
		mine()
		return nil, err
	}
	return func() { theirs(); mine() }, nil
}

// Carve implements driver.Driver. What it is about to do is on the disk before the
// first step; a step that fails has all before it undone.
func (d *Driver) Carve(ctx context.Context, p driver.Part) ([]string, error) {
	devices, err := d.carvePart(ctx, p)
	if err == nil {
		err = d.lockOut()
	}
	if err != nil {
		return nil, err
	}
	return devices, nil
}

func (d *Driver) carvePart(ctx context.Context, p driver.Part) ([]string, error) {
	release, err := d.hold(ctx, p.Host, p.Owner, p.Slices)
	if err != nil {
		return nil, err
	}
	defer release()
	ctx = context.WithoutCancel(ctx) // what has begun ends: each call has its own bound
	r := d.parts.get(p.Owner)
	switch {
	case r != nil && (r.Why != "" || r.State == freeing):
		return nil, driver.Errorf(driver.ErrUnclear, "the state of %s is unclear (%s): free it first", p.Owner, cmp.Or(r.Why, "it is partly freed"))
	case r != nil:
		return d.again(ctx, p, r.clone())
	case d.parts.wasFreed(p.Owner):
		return nil, driver.Errorf(driver.ErrFreed, "%s was already freed, and an owner is never reused", p.Owner)
	}
	return d.carve(ctx, p)
}

// carve makes a part of which nothing stands.
func (d *Driver) carve(ctx context.Context, p driver.Part) ([]string, error) {
	bays, err := d.bays(ctx, p, nil)
	if err != nil {
		return nil, err
	}
	r, err := d.plan(p, bays)
	if err != nil {
		return nil, err
	}
	if err := d.parts.put(r); err != nil {
		return nil, fmt.Errorf("cannot store the plan for %s, so nothing was created: %w", p.Owner, err)
	}
	return d.build(ctx, r, bays)
}

// again answers a Carve for an owner that has a record: the same part, another size, a
// plan that a crash cut short, or instances that a reset took.
func (d *Driver) again(ctx context.Context, p driver.Part, r *record) ([]string, error) {
	if r.State == making && !r.isFor(p) {
		return nil, driver.Errorf(driver.ErrUnclear, "%s was partly created with other slices: free it first", p.Owner)
	}
	if r.State == standing && !r.anyMIG() {
		return d.resize(ctx, p, r)
	}
	bays, err := d.bays(ctx, driver.Part{Owner: r.Owner, Host: r.Host, Slices: r.slices()}, r)
	if err != nil {
		return nil, err
	}
	found, migs := 0, 0
	for i := range r.Slices {
		if x := &r.Slices[i]; x.mig() {
			migs++
			if r.find(x, bays[x.GPUID].l) != nil {
				found++
			}
		}
	}
	switch {
	case r.State == making:
		return d.build(ctx, r, bays)
	case found == migs:
		return d.resize(ctx, p, r)
	case found > 0 || migs < len(r.Slices):
		return nil, driver.Errorf(driver.ErrUnclear, "only %d of the %d MIG instances of %s exist: free it first", found, migs, p.Owner)
	}
	d.o.Log.Warn("recreating MIG instances that have disappeared", "part", p.Owner.String())
	if err := d.parts.remove(p.Owner); err != nil {
		return nil, err
	}
	return d.carve(ctx, p)
}

func (r *record) slices() (out []driver.Slice) {
	for _, p := range r.Slices {
		out = append(out, p.Slice)
	}
	return out
}

// isFor reports whether a record has exactly the slices that a part asks for.
func (r *record) isFor(p driver.Part) bool {
	return slices.EqualFunc(r.Slices, p.Slices, func(x piece, s driver.Slice) bool { return sameSlice(x.asked(), s) })
}

// sameSlice compares what is asked for, not how the pool numbers it.
func sameSlice(a, b driver.Slice) bool {
	if a.GPUID != b.GPUID || a.Mode != b.Mode || a.Profile != b.Profile || a.Start != b.Start || (a.Share == nil) != (b.Share == nil) {
		return false
	}
	return a.Share == nil || *a.Share == *b.Share
}

// build takes the steps of a plan that were not taken yet, or undoes them all.
func (d *Driver) build(ctx context.Context, r *record, bays map[string]*bay) ([]string, error) {
	err := d.steps(ctx, r, bays)
	if err == nil {
		r.State, r.Before = standing, nil
		if err = d.parts.put(r); err == nil {
			return r.devices(), nil
		}
		err = fmt.Errorf("cannot record that %s was created: %w", r.Owner, err)
		r.State = making
	}
	if undo := d.tear(ctx, r); undo != nil {
		r.Why = fmt.Sprintf("it was partly created (%v), and the rollback failed: %v", err, undo)
		if e := d.parts.put(r); e != nil {
			d.o.Log.Error("cannot record that a part was partly created", "part", r.Owner.String(), "err", e)
		}
		return nil, driver.Errorf(driver.ErrUnclear, "%s", r.Why)
	}
	if e := d.parts.remove(r.Owner); e != nil {
		return nil, errors.Join(err, e)
	}
	d.quitMPS(r)
	if e, is := errors.AsType[*driver.Error](err); is && e.Code == driver.ErrUnclear {
		return nil, driver.Errorf(driver.ErrHardware, "%s; rolled back", e.Msg)
	}
	return nil, err
}

// steps makes what is missing. After a failure every slice says whether an instance may
// have been made for it.
func (d *Driver) steps(ctx context.Context, r *record, bays map[string]*bay) error {
	for i := range r.Slices {
		p := &r.Slices[i]
		err := d.setMode(ctx, bays[p.GPUID], p.mig())
		if err == nil {
			err = bays[p.GPUID].checkProfile(p)
		}
		if err == nil {
			err = d.step(ctx, r, p, bays[p.GPUID])
		}
		if err != nil {
			if _, lost := errors.AsType[*lostAnswer](err); !lost && !p.Made {
				p.GI, p.Made = -1, true // refused: no instance is its
			}
			for j := i + 1; j < len(r.Slices); j++ {
				if q := &r.Slices[j]; q.mig() && !q.Made && r.find(q, bays[q.GPUID].l) == nil {
					q.GI, q.Made = -1, true
				}
			}
			return explain(fmt.Sprintf("cannot prepare %s (%s)", p.Slice.Slice, p.GPUID), err)
		}
	}
	return nil
}

// step makes one slice.
func (d *Driver) step(ctx context.Context, r *record, p *piece, b *bay) error {
	if p.Mode == gpu.ModeShared && !r.Turns {
		return d.mps.start(ctx, p.GPUID)
	}
	if !p.mig() || p.Borrowed {
		return nil
	}
	if g := r.find(p, b.l); g != nil { // a crash cut the plan short
		if len(g.Procs) > 0 || len(g.CIs) > 1 {
			return &lostAnswer{op: protocol.OpCreateGI, gpu: p.GPUID, why: fmt.Sprintf("instance %d occupies its placement and is in use", g.ID)}
		}
		p.GI, p.Made = g.ID, true
		if len(g.CIs) == 1 {
			p.CI, p.UUID = g.CIs[0].ID, g.CIs[0].UUID
			return nil
		}
	} else {
		got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpCreateGI, GPU: p.GPUID, Profile: p.ProfileID, Start: p.Start, Size: p.Size})
		if isFault(err, protocol.NoPermission, protocol.NotSupported, protocol.FunctionNotFound) {
			d.noteMIGFailure(b.c, migFailure{why: "creating a MIG instance failed: " + err.Error(), create: true}, err)
		}
		if err != nil {
			return err
		}
		p.GI, p.Made = got.GI, true
	}
	got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpCreateCI, GPU: p.GPUID, GI: p.GI})
	if err != nil {
		return err
	}
	if got.UUID == "" {
		return driver.Errorf(driver.ErrHardware, "the driver gave MIG instance %d of GPU %s no UUID", p.GI, p.GPUID)
	}
	p.CI, p.UUID = got.CI, got.UUID
	return nil
}

// resize gives a part that stands other sizes, or leaves it as it is. Nothing changes
// on the hardware: limits are given to programs when they start.
func (d *Driver) resize(ctx context.Context, p driver.Part, r *record) ([]string, error) {
	if r.isFor(p) {
		return r.devices(), nil
	}
	if len(p.Slices) != len(r.Slices) {
		return nil, driver.Errorf(driver.ErrIllegal, "%s has %d slices, not %d: free it and allocate for a new owner", p.Owner, len(r.Slices), len(p.Slices))
	}
	fresh := r.clone()
	for i, s := range p.Slices {
		switch old := r.Slices[i]; {
		case s.GPUID != old.GPUID:
			return nil, driver.Errorf(driver.ErrIllegal, "%s is on GPU %s, not %s: free it and allocate for a new owner", p.Owner, old.GPUID, s.GPUID)
		case sameSlice(s, old.asked()):
			continue
		case old.mig() || s.Mode == gpu.ModeMIG:
			return nil, driver.Errorf(driver.ErrIllegal, "a MIG instance cannot be resized: free %s and allocate for a new owner", p.Owner)
		}
		fresh.Slices[i].Slice = s
	}
	bays, err := d.bays(ctx, p, r)
	if err != nil {
		return nil, err
	}
	for _, s := range fresh.slices() {
		if s.Mode != gpu.ModeMIG {
			if err := bays[s.GPUID].add(s.Slice); err != nil {
				return nil, err
			}
		}
	}
	for _, s := range p.Slices {
		if s.Mode == gpu.ModeShared && !r.Turns {
			if err := d.mps.start(ctx, s.GPUID); err != nil {
				return nil, explain("cannot create the share on GPU "+s.GPUID, err)
			}
		}
	}
	if err := d.parts.put(fresh); err != nil {
		return nil, err
	}
	d.quitMPS(fresh)
	return fresh.devices(), nil
}
