package fake

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// resize atomically resizes an existing part (one task member's GPU slices) and returns the simulated latency. The
// part's GPUs and MIG instances cannot change.
// A board is one fake GPU, and old.boards[i] is the board of slice i.
func (h *Hardware) resize(old *part, p *driver.Part) (time.Duration, error) {
	if len(p.Slices) != len(old.boards) {
		return 0, driver.Errorf(driver.ErrIllegal, "%s has %d slices, not %d: free it and allocate for a new owner",
			p.Owner, len(old.boards), len(p.Slices))
	}
	for i := range p.Slices {
		if b, err := h.boardOf(p.Host, p.Slices[i].GPUID); err != nil || b != old.boards[i] {
			return 0, driver.Errorf(driver.ErrIllegal, "%s is not on GPU %s: free it and allocate for a new owner",
				p.Owner, p.Slices[i].GPUID)
		}
	}

	// Resize one GPU at a time, and undo the earlier ones if one fails.
	var undo []func()
	var took time.Duration
	for i, b := range old.boards {
		if slices.Index(old.boards, b) < i {
			continue // This GPU was handled with its first slice.
		}
		var want []*driver.Slice
		for j := range p.Slices {
			if old.boards[j] == b {
				want = append(want, &p.Slices[j])
			}
		}
		revert, err := b.resize(p.Owner, want)
		if err != nil {
			for _, f := range undo {
				f()
			}
			return 0, err
		}
		if revert != nil {
			undo = append(undo, revert)
			latency := h.times.Share
			if want[0].Mode == gpu.ModeWhole {
				latency = h.times.Whole
			}
			took = max(took, latency)
		}
	}
	return took, nil
}

// resize changes an owner's slices on this GPU to want, keeping their processes. It returns a function that undoes
// the change, or nil if nothing changed.
func (b *Board) resize(o work.Owner, want []*driver.Slice) (undo func(), err error) {
	// Collect the owner's current slices in held, and compare each with the wanted slice at the same index. If all
	// match, the call merely repeats an earlier one, which is allowed even for MIG instances.
	var held []holder
	unchanged := true
	// collectAndCompare appends one slice to held, and clears unchanged if it differs from the wanted one.
	collectAndCompare := func(u holder, matches func(*driver.Slice) bool) {
		unchanged = unchanged && len(held) < len(want) && matches(want[len(held)])
		held = append(held, u)
	}
	hasMIG := false
	if b.whole != nil && b.whole.owner == o {
		collectAndCompare(*b.whole, func(s *driver.Slice) bool { return s.Mode == gpu.ModeWhole })
	}
	for _, x := range b.shares {
		if x.owner == o {
			collectAndCompare(x.holder, func(s *driver.Slice) bool {
				return s.Mode == gpu.ModeShared && s.Share != nil && *s.Share == work.Share{Milli: x.milli, MemMiB: x.memMiB}
			})
		}
	}
	for _, g := range b.gis { // MIG GPU instances
		if g.owner == o {
			hasMIG = true
			collectAndCompare(g.holder, func(s *driver.Slice) bool {
				return s.Mode == gpu.ModeMIG && s.Start == g.start && s.Profile == b.geo.Model.Profiles[g.profile].Name
			})
		}
	}

	switch {
	case unchanged && len(held) == len(want):
		return nil, nil
	case b.lostReason != "":
		return nil, b.checkAlive()
	case len(held) != len(want): // The board was modified directly.
		return nil, driver.Errorf(driver.ErrPartiallyApplied, "%s holds %d slices of the GPU where %d were made: free it",
			o, len(held), len(want))
	case hasMIG || slices.ContainsFunc(want, func(s *driver.Slice) bool { return s.Mode == gpu.ModeMIG }):
		return nil, driver.Errorf(driver.ErrIllegal, "a MIG instance cannot be resized: free %s and allocate for a new owner", o)
	}
	return b.replaceSlices(o, held, want)
}

// replaceSlices replaces an owner's whole GPU or shares. On failure the board is unchanged.
func (b *Board) replaceSlices(o work.Owner, held []holder, want []*driver.Slice) (undo func(), err error) {
	before := *b
	before.shares = slices.Clone(b.shares)
	undo = func() { *b = before }
	if b.whole != nil && b.whole.owner == o {
		b.whole = nil
	}
	b.shares = slices.DeleteFunc(b.shares, func(x share) bool { return x.owner == o })
	for i, s := range want {
		procs := held[i].procs
		switch {
		case s.Mode == gpu.ModeWhole:
			err = b.takeWhole(o)
			if err == nil {
				b.whole.procs = procs
			}
		case s.Mode == gpu.ModeShared && s.Share != nil:
			err = b.takeShare(o, *s.Share)
			if err == nil {
				b.shares[len(b.shares)-1].procs = procs
			}
		default:
			err = driver.Errorf(driver.ErrIllegal, "mode %q with share %v is not a valid size for %s", s.Mode, s.Share, o)
		}
		if err != nil {
			undo()
			return nil, err
		}
	}
	return undo, nil
}
