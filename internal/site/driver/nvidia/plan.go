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

// bay is a GPU while a part is planned on it: what NVML shows, and what the records of
// others hold.
type bay struct {
	c      *card
	l      *protocol.GPUState
	others int // slices of other parts
	whole  bool
	milli  int   // of shares
	mem    int64 // MiB, of shares
	shares int
	placed []gpu.Placed           // of this part
	taken  []protocol.GPUInstance // all other instances, including those that gpupool did not create

	borrowed []int // ids of the instances of a static layout that parts have
}

// bays looks at every GPU of a part. What the owner itself has does not count.
func (d *Driver) bays(ctx context.Context, p driver.Part, own *record) (map[string]*bay, error) {
	out := map[string]*bay{}
	for _, s := range p.Slices {
		if out[s.GPUID] != nil {
			continue
		}
		c := d.card(s.GPUID)
		switch {
		case c == nil:
			return nil, driver.Errorf(driver.ErrNoDevice, "host %s has no GPU %s", p.Host, s.GPUID)
		case c.absent:
			return nil, driver.Errorf(driver.ErrLost, "GPU %s has disappeared", s.GPUID)
		case c.why != "":
			return nil, driver.Errorf(driver.ErrForbidden, "GPU %s may not be used: %s", s.GPUID, c.why)
		}
		l, err := d.look(ctx, c)
		if err != nil {
			return nil, unchanged(explain("cannot query GPU "+s.GPUID, err))
		}
		b := &bay{c: c, l: l}
		d.mu.Lock()
		c.last = l
		d.mu.Unlock()
		for _, held := range d.parts.on(s.GPUID).pieces {
			if held.part.Owner != p.Owner {
				b.count(held.piece)
			}
		}
		for i := range l.GIs {
			if own == nil || !slices.ContainsFunc(own.Slices, func(p piece) bool { return p.mig() && p.GPUID == s.GPUID && own.find(&p, l) == &l.GIs[i] }) {
				b.taken = append(b.taken, l.GIs[i])
			}
		}
		out[s.GPUID] = b
	}
	return out, nil
}

// unchanged says of an error that nothing was done: a look changes nothing.
func unchanged(err error) error {
	if e, is := err.(*driver.Error); is && e.Code == driver.ErrUnclear { //nolint:errorlint // made just now
		return driver.Errorf(driver.ErrHardware, "%s; nothing was changed", e.Msg)
	}
	return err
}

// count adds a slice that another part holds on the GPU.
func (b *bay) count(p *piece) {
	b.others++
	switch p.Mode {
	case gpu.ModeWhole:
		b.whole = true
	case gpu.ModeShared:
		b.share(p.Slice.Slice)
	case gpu.ModeMIG, gpu.ModeFree: // the look shows it
		if p.Borrowed {
			b.borrowed = append(b.borrowed, p.GI)
		}
	}
}

func (b *bay) share(s work.Slice) {
	b.milli, b.mem, b.shares = b.milli+s.Share.Milli, b.mem+s.Share.MemMiB, b.shares+1
}

// add puts one slice more on the GPU, or says why it cannot stand there.
func (b *bay) add(s work.Slice) error {
	id := b.c.UUID
	switch s.Mode {
	case gpu.ModeMIG:
		return b.addMIG(s)
	case gpu.ModeWhole:
		if b.whole || b.shares > 0 {
			return driver.Errorf(driver.ErrOverlap, "GPU %s is in use", id)
		}
	case gpu.ModeShared:
		switch {
		case s.Share == nil || s.Share.Milli < 1 || s.Share.MemMiB < 0:
			return driver.Errorf(driver.ErrIllegal, "a share needs at least 1/1000 of the compute, and memory that is not negative")
		case b.whole:
			return driver.Errorf(driver.ErrOverlap, "GPU %s is allocated whole", id)
		case s.Share.Milli > 1000-b.milli || s.Share.MemMiB > b.c.Model.MemoryMiB-b.mem:
			return driver.Errorf(driver.ErrOverlap, "a share of %d/1000 and %d MiB does not fit: %d/1000 and %d of %d MiB are allocated", s.Share.Milli, s.Share.MemMiB, b.milli, b.mem, b.c.Model.MemoryMiB)
		}
	default:
		return driver.Errorf(driver.ErrIllegal, "cannot create a slice in mode %q", s.Mode)
	}
	if n := len(b.taken) + len(b.placed); n > 0 {
		return driver.Errorf(driver.ErrMode, "GPU %s has %d MIG instances: it can be used whole or shared once they are destroyed", id, n)
	}
	if s.Mode == gpu.ModeWhole {
		b.whole = true
	} else {
		b.share(s)
	}
	return nil
}

func (b *bay) addMIG(s work.Slice) error {
	m := b.c.Model
	i := b.c.geo.Index(s.Profile)
	switch {
	case i < 0:
		return driver.Errorf(driver.ErrIllegal, "%s has no profile %s", m.Key, s.Profile)
	case !slices.Contains(m.Profiles[i].Starts, s.Start):
		return driver.Errorf(driver.ErrIllegal, "%s cannot be placed at %d; its placements are %v", s.Profile, s.Start, m.Profiles[i].Starts)
	case b.whole || b.shares > 0:
		return driver.Errorf(driver.ErrMode, "GPU %s is in use without MIG: instances can be created once it is free", b.c.UUID)
	}
	p := m.Profiles[i]
	compute, same := p.Compute, 1
	beside := func(name string, id, start, units int) error {
		if start < s.Start+p.Units && s.Start < start+units {
			return driver.Errorf(driver.ErrOverlap, "%s at %d would overlap %s at %d", p.Name, s.Start, name, start)
		}
		if q, known := profileByID(m, id); known {
			compute += q.Compute
		}
		if id == p.ID {
			same++
		}
		return nil
	}
	for _, g := range b.taken {
		if err := beside(fmt.Sprintf("instance %d", g.ID), g.Profile, g.Start, g.Size); err != nil {
			return err
		}
	}
	for _, x := range b.placed {
		q, _ := m.Profile(x.Profile)
		if err := beside(q.Name, q.ID, x.Start, q.Units); err != nil {
			return err
		}
	}
	if compute > m.Slices || same > p.Max {
		return driver.Errorf(driver.ErrOverlap, "%s at %d needs more compute slices than are left", p.Name, s.Start)
	}
	b.placed = append(b.placed, gpu.Placed{Profile: p.Name, Start: s.Start})
	return nil
}

// idle refuses a GPU that someone uses beside gpupool.
func (b *bay) idle() error {
	if b.others == 0 && len(b.l.Procs) > 0 {
		return driver.Errorf(driver.ErrInUse, "GPU %s is used by %d processes that gpupool did not start (%s): end them", b.c.UUID, len(b.l.Procs), pids(b.l.Procs))
	}
	return nil
}

// plan checks that a whole part fits and writes down its steps.
func (d *Driver) plan(p driver.Part, bays map[string]*bay) (*record, error) {
	r := &record{Owner: p.Owner, Tenant: p.Tenant, Host: p.Host, Boot: d.boot, State: making, Turns: p.Turns, User: d.openerOf(p.User, p.Tenant), Before: map[string][]int{}}
	for _, s := range p.Slices {
		b := bays[s.GPUID]
		x := d.pieceFor(s, b)
		var err error
		if x.Borrowed {
			err = b.borrow(&x)
		} else {
			err = b.add(x.Slice.Slice)
		}
		if err := cmp.Or(err, b.idle()); err != nil {
			return nil, err
		}
		r.Slices = append(r.Slices, x)
		r.Turns = r.Turns || s.Mode == gpu.ModeShared && d.parts.on(s.GPUID).servesAnother(r.User)
		r.Before[s.GPUID] = nil
		for _, g := range b.l.GIs {
			r.Before[s.GPUID] = append(r.Before[s.GPUID], g.ID)
		}
	}
	return r, nil
}
