package fake

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Board simulates one GPU: its MIG mode, GPU instances, compute instances and processes. It enforces the
// hardware's constraints.
//
// A slice is one owner's allocation: the whole GPU, a MIG GPU instance (GI) with its compute instance (CI), or a share,
// which is a fraction of the GPU without MIG.
type Board struct {
	geo        *gpu.Geometry
	host       string
	mig        bool
	lostReason string      // why the GPU does not respond; empty if it does
	held       []heldSlice // all in one mode, because the modes exclude each other
	nextGI     int
}

// heldSlice is a slice with its owner and the number of processes on it.
type heldSlice struct {
	owner work.Owner
	procs int
	mode  gpu.Mode
	share work.Share // in ModeShared

	// In ModeMIG, it is a GPU instance with at most one compute instance.
	id, profile, start int
	hasCI              bool
}

// checkAlive returns ErrLost if the GPU is lost.
func (b *Board) checkAlive() error {
	if b.lostReason != "" {
		return driver.ErrLost.Errorf("the GPU does not answer: %s", b.lostReason)
	}
	return nil
}

// SetMIG switches MIG mode. The board must be empty.
func (b *Board) SetMIG(on bool) error {
	switch {
	case b.lostReason != "":
		return b.checkAlive()
	case !b.geo.Model.HasMIG():
		return driver.ErrIllegal.Errorf("%s has no MIG", b.geo.Model.Key)
	case b.mig != on && !b.empty():
		return driver.ErrInUse.Errorf("MIG mode cannot change while the GPU is in use")
	}
	b.mig = on
	return nil
}

// CreateGI creates a GPU instance and returns its ID.
func (b *Board) CreateGI(profile string, start int) (int, error) {
	if err := b.checkAlive(); err != nil {
		return 0, err
	}
	if !b.mig {
		return 0, driver.ErrMode.Errorf("a GPU instance needs MIG mode, which is off")
	}
	i := b.geo.ProfileIndex(profile)
	if i < 0 {
		return 0, driver.ErrIllegal.Errorf("%s has no profile %s", b.geo.Model.Key, profile)
	}
	p := b.geo.Model.Profiles[i]
	if !slices.Contains(p.Starts, start) {
		return 0, driver.ErrIllegal.Errorf("%s may not start at %d; it may at %v", profile, start, p.Starts)
	}

	compute, sameProfile := p.ComputeSlices, 1
	for _, g := range b.held {
		q := b.geo.Model.Profiles[g.profile]
		if q.Mask(g.start)&p.Mask(start) != 0 {
			return 0, driver.ErrOverlap.Errorf("%s at %d would overlap %s at %d", profile, start, q.Name, g.start)
		}
		compute += q.ComputeSlices
		if g.profile == i {
			sameProfile++
		}
	}
	if compute > b.geo.Model.ComputeSlices || sameProfile > p.MaxPerGPU {
		return 0, driver.ErrOverlap.Errorf("%s at %d needs more compute slices than are left", profile, start)
	}

	b.nextGI++
	b.held = append(b.held, heldSlice{mode: gpu.ModeMIG, id: b.nextGI, profile: i, start: start})
	return b.nextGI, nil
}

func (b *Board) gi(id int) (*heldSlice, error) {
	if err := b.checkAlive(); err != nil {
		return nil, err
	}
	for i := range b.held {
		if b.mig && b.held[i].id == id {
			return &b.held[i], nil
		}
	}
	return nil, driver.ErrNoDevice.Errorf("there is no GPU instance %d", id)
}

// CreateCI creates the compute instance of a GPU instance.
func (b *Board) CreateCI(gi int) error {
	g, err := b.gi(gi)
	if err != nil {
		return err
	}
	if g.hasCI {
		return driver.ErrOverlap.Errorf("GPU instance %d has its compute instance already", gi)
	}
	g.hasCI = true
	return nil
}

// DestroyCI destroys the compute instance. No process may be on it.
func (b *Board) DestroyCI(gi int) error {
	g, err := b.gi(gi)
	switch {
	case err != nil:
		return err
	case !g.hasCI:
		return driver.ErrNoDevice.Errorf("GPU instance %d has no compute instance", gi)
	case g.procs > 0:
		return driver.ErrInUse.Errorf("%d processes use GPU instance %d", g.procs, gi)
	}
	g.hasCI = false
	return nil
}

// DestroyGI destroys a GPU instance. Its compute instance must be destroyed first.
func (b *Board) DestroyGI(gi int) error {
	g, err := b.gi(gi)
	switch {
	case err != nil:
		return err
	case g.hasCI:
		return driver.ErrInUse.Errorf("GPU instance %d still has its compute instance", gi)
	}
	b.held = slices.DeleteFunc(b.held, func(x heldSlice) bool { return x.id == gi })
	return nil
}

// takeWhole gives the whole board to one owner.
func (b *Board) takeWhole(o work.Owner) error {
	switch {
	case b.lostReason != "":
		return b.checkAlive()
	case b.mig:
		return driver.ErrMode.Errorf("the GPU is in MIG mode")
	case !b.empty():
		return driver.ErrOverlap.Errorf("the GPU is in use")
	}
	b.held = append(b.held, heldSlice{owner: o, mode: gpu.ModeWhole})
	return nil
}

// takeShare gives a share of the board's compute and memory to an owner.
func (b *Board) takeShare(o work.Owner, s work.Share) error {
	// Add up the allocated compute, in thousandths of the GPU, and memory.
	milli := 0
	mem := int64(0)
	for _, x := range b.held {
		milli += x.share.Milli
		mem += x.share.MemMiB
	}
	switch {
	case b.lostReason != "":
		return b.checkAlive()
	case b.mig:
		return driver.ErrMode.Errorf("the GPU is in MIG mode")
	case !b.empty() && b.held[0].mode == gpu.ModeWhole:
		return driver.ErrOverlap.Errorf("the GPU is in use as a whole")
	case s.Milli < 1 || s.MemMiB < 0:
		return driver.ErrIllegal.Errorf("a share of %d/1000 and %d MiB is invalid", s.Milli, s.MemMiB)
	case s.Milli > 1000-milli || s.MemMiB > b.geo.Model.MemoryMiB-mem && b.geo.Model.MemoryMiB > 0: // 0 is an unknown size.
		return driver.ErrOverlap.Errorf("a share of %d/1000 and %d MiB does not fit: %d/1000 and %d of %d MiB are allocated",
			s.Milli, s.MemMiB, milli, mem, b.geo.Model.MemoryMiB)
	}
	b.held = append(b.held, heldSlice{owner: o, mode: gpu.ModeShared, share: s})
	return nil
}

// free releases an owner's slices, if it has any.
func (b *Board) free(o work.Owner) (err error) {
	for i := 0; i < len(b.held) && err == nil; {
		switch s := &b.held[i]; {
		case s.owner != o:
			i++ // The other cases take the slice apart, until the next one moves up.
		case s.hasCI:
			err = b.DestroyCI(s.id)
		case s.mode == gpu.ModeMIG:
			err = b.DestroyGI(s.id)
		case s.procs == 0:
			b.held = slices.Delete(b.held, i, i+1)
		case s.mode == gpu.ModeWhole:
			err = driver.ErrInUse.Errorf("%d processes use the GPU", s.procs)
		default:
			err = driver.ErrInUse.Errorf("%d processes use the share", s.procs)
		}
	}
	return err
}

func (b *Board) empty() bool { return len(b.held) == 0 }
