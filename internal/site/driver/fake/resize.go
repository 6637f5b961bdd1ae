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
func (h *Hardware) resize(old *part, p *driver.Part) (took time.Duration, err error) {
	if len(p.Slices) != len(old.boards) {
		return 0, driver.ErrIllegal.Errorf("%s has %d slices, not %d: free it and allocate for a new owner",
			p.Owner, len(old.boards), len(p.Slices))
	}
	for i := range p.Slices {
		if b, err := h.boardOf(p.Host, p.Slices[i].GPUID); err != nil || b != old.boards[i] {
			return 0, driver.ErrIllegal.Errorf("%s is not on GPU %s: free it and allocate for a new owner",
				p.Owner, p.Slices[i].GPUID)
		}
	}

	// Resize one GPU at a time, and undo the earlier ones if one fails.
	var undo []func()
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
	held := slices.DeleteFunc(slices.Clone(b.held), func(x heldSlice) bool { return x.owner != o })
	switch {
	case slices.EqualFunc(held, want, b.matches): // The call repeats an earlier one, which even MIG instances allow.
		return nil, nil
	case b.lostReason != "":
		return nil, b.checkAlive()
	case len(held) != len(want): // The board was modified directly.
		return nil, driver.ErrPartiallyApplied.Errorf("%s holds %d slices of the GPU where %d were made: free it",
			o, len(held), len(want))
	case b.mig || slices.ContainsFunc(want, func(s *driver.Slice) bool { return s.Mode == gpu.ModeMIG }):
		return nil, driver.ErrIllegal.Errorf("a MIG instance cannot be resized: free %s and allocate for a new owner", o)
	}
	return b.replaceSlices(o, held, want)
}

// replaceSlices replaces an owner's whole GPU or shares. On failure the board is unchanged.
func (b *Board) replaceSlices(o work.Owner, held []heldSlice, want []*driver.Slice) (undo func(), err error) {
	before := slices.Clone(b.held)
	undo = func() { b.held = before }
	b.held = slices.DeleteFunc(b.held, func(x heldSlice) bool { return x.owner == o })
	for i, s := range want {
		switch {
		case s.Mode == gpu.ModeWhole:
			err = b.takeWhole(o)
		case s.Mode == gpu.ModeShared && s.Share != nil:
			err = b.takeShare(o, *s.Share)
		default:
			err = driver.ErrIllegal.Errorf("mode %q with share %v is not a valid size for %s", s.Mode, s.Share, o)
		}
		if err != nil {
			undo()
			return nil, err
		}
		b.held[len(b.held)-1].procs = held[i].procs
	}
	return undo, nil
}

// matches reports whether a held slice already has the wanted size and placement.
func (b *Board) matches(x heldSlice, want *driver.Slice) bool {
	switch {
	case x.mode != want.Mode:
		return false
	case x.mode == gpu.ModeMIG:
		return want.Start == x.start && want.Profile == b.geo.Model.Profiles[x.profile].Name
	}
	return x.mode == gpu.ModeWhole || want.Share != nil && *want.Share == x.share
}
