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
	geo          *gpu.Geometry
	host         string
	mig          bool
	lostReason   string // why the GPU does not respond; empty if it does
	gis          []*instance
	shares       []share
	whole        *holder // nil, or &wholeStorage
	wholeStorage holder  // backs whole, to avoid a heap allocation
	nextGI       int
}

// holder is the owner of a slice and the number of processes on it.
type holder struct {
	owner work.Owner
	procs int
}

// instance is a GPU instance with at most one compute instance.
type instance struct {
	holder
	id      int
	profile int
	start   int
	hasCI   bool
}

type share struct {
	holder
	milli  int
	memMiB int64
}

// checkAlive returns ErrLost if the GPU is lost.
func (b *Board) checkAlive() error {
	if b.lostReason != "" {
		return driver.Errorf(driver.ErrLost, "the GPU does not answer: %s", b.lostReason)
	}
	return nil
}

// SetMIG switches MIG mode. The board must be empty.
func (b *Board) SetMIG(on bool) error {
	switch {
	case b.lostReason != "":
		return b.checkAlive()
	case !b.geo.Model.HasMIG():
		return driver.Errorf(driver.ErrIllegal, "%s has no MIG", b.geo.Model.Key)
	case b.mig != on && (len(b.gis) > 0 || len(b.shares) > 0 || b.whole != nil):
		return driver.Errorf(driver.ErrInUse, "MIG mode cannot change while the GPU is in use")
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
		return 0, driver.Errorf(driver.ErrMode, "a GPU instance needs MIG mode, which is off")
	}
	i := b.geo.ProfileIndex(profile)
	if i < 0 {
		return 0, driver.Errorf(driver.ErrIllegal, "%s has no profile %s", b.geo.Model.Key, profile)
	}
	p := b.geo.Model.Profiles[i]
	// The mask has a bit for each memory unit at which the profile may start. The argument 0 stands for an empty GPU.
	if start < 0 || start >= b.geo.Model.MemoryUnits || b.geo.FreeStartsMask(i, 0)&(1<<start) == 0 {
		return 0, driver.Errorf(driver.ErrIllegal, "%s may not start at %d; it may at %v", profile, start, p.Starts)
	}

	compute, sameProfile := p.ComputeSlices, 1
	for _, g := range b.gis {
		q := b.geo.Model.Profiles[g.profile]
		if q.Mask(g.start)&p.Mask(start) != 0 {
			return 0, driver.Errorf(driver.ErrOverlap, "%s at %d would overlap %s at %d", profile, start, q.Name, g.start)
		}
		compute += q.ComputeSlices
		if g.profile == i {
			sameProfile++
		}
	}
	if compute > b.geo.Model.ComputeSlices || sameProfile > p.MaxPerGPU {
		return 0, driver.Errorf(driver.ErrOverlap, "%s at %d needs more compute slices than are left", profile, start)
	}

	b.nextGI++
	b.gis = append(b.gis, &instance{id: b.nextGI, profile: i, start: start})
	return b.nextGI, nil
}

func (b *Board) gi(id int) (*instance, error) {
	if err := b.checkAlive(); err != nil {
		return nil, err
	}
	for _, g := range b.gis {
		if g.id == id {
			return g, nil
		}
	}
	return nil, driver.Errorf(driver.ErrNoDevice, "there is no GPU instance %d", id)
}

// CreateCI creates the compute instance of a GPU instance.
func (b *Board) CreateCI(gi int) error {
	g, err := b.gi(gi)
	if err != nil {
		return err
	}
	if g.hasCI {
		return driver.Errorf(driver.ErrOverlap, "GPU instance %d has its compute instance already", gi)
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
		return driver.Errorf(driver.ErrNoDevice, "GPU instance %d has no compute instance", gi)
	case g.procs > 0:
		return driver.Errorf(driver.ErrInUse, "%d processes use GPU instance %d", g.procs, gi)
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
		return driver.Errorf(driver.ErrInUse, "GPU instance %d still has its compute instance", gi)
	}
	b.gis = slices.DeleteFunc(b.gis, func(x *instance) bool { return x == g })
	return nil
}

// takeWhole gives the whole board to one owner.
func (b *Board) takeWhole(o work.Owner) error {
	switch {
	case b.lostReason != "":
		return b.checkAlive()
	case b.mig:
		return driver.Errorf(driver.ErrMode, "the GPU is in MIG mode")
	case b.whole != nil || len(b.shares) > 0:
		return driver.Errorf(driver.ErrOverlap, "the GPU is in use")
	}
	b.wholeStorage = holder{owner: o}
	b.whole = &b.wholeStorage
	return nil
}

// takeShare gives a share of the board's compute and memory to an owner.
func (b *Board) takeShare(o work.Owner, s work.Share) error {
	// Add up the allocated compute, in thousandths of the GPU, and memory.
	milli := 0
	mem := int64(0)
	for _, x := range b.shares {
		milli += x.milli
		mem += x.memMiB
	}
	switch {
	case b.lostReason != "":
		return b.checkAlive()
	case b.mig:
		return driver.Errorf(driver.ErrMode, "the GPU is in MIG mode")
	case b.whole != nil:
		return driver.Errorf(driver.ErrOverlap, "the GPU is in use as a whole")
	case s.Milli < 1 || s.MemMiB < 0:
		return driver.Errorf(driver.ErrIllegal, "a share of %d/1000 and %d MiB is invalid", s.Milli, s.MemMiB)
	case s.Milli > 1000-milli || s.MemMiB > b.geo.Model.MemoryMiB-mem && b.geo.Model.MemoryMiB > 0: // 0 is an unknown size.
		return driver.Errorf(driver.ErrOverlap, "a share of %d/1000 and %d MiB does not fit: %d/1000 and %d of %d MiB are allocated",
			s.Milli, s.MemMiB, milli, mem, b.geo.Model.MemoryMiB)
	}
	b.shares = append(b.shares, share{holder{owner: o}, s.Milli, s.MemMiB})
	return nil
}

// free releases an owner's slices, if it has any.
func (b *Board) free(o work.Owner) error {
	if b.whole != nil && b.whole.owner == o {
		if b.whole.procs > 0 {
			return driver.Errorf(driver.ErrInUse, "%d processes use the GPU", b.whole.procs)
		}
		b.whole = nil
	}
	for i := 0; i < len(b.shares); {
		switch s := b.shares[i]; {
		case s.owner != o:
			i++
		case s.procs > 0:
			return driver.Errorf(driver.ErrInUse, "%d processes use the share", s.procs)
		default:
			b.shares = append(b.shares[:i], b.shares[i+1:]...)
		}
	}
	for i := 0; i < len(b.gis); {
		g := b.gis[i]
		if g.owner != o {
			i++
			continue
		}
		if g.hasCI {
			if err := b.DestroyCI(g.id); err != nil {
				return err
			}
		}
		if err := b.DestroyGI(g.id); err != nil { // This removes b.gis[i], so i does not advance.
			return err
		}
	}
	return nil
}

// holders returns the holder of each slice.
func (b *Board) holders() []*holder {
	var out []*holder
	if b.whole != nil {
		out = append(out, b.whole)
	}
	for i := range b.shares {
		out = append(out, &b.shares[i].holder)
	}
	for _, g := range b.gis {
		out = append(out, &g.holder)
	}
	return out
}

func (b *Board) empty() bool { return b.whole == nil && len(b.shares) == 0 && len(b.gis) == 0 }
