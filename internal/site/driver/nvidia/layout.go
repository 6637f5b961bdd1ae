package nvidia

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// A GPU in MIG mode has a static layout if an administrator created its instances before gpupool
// started, or if gpupool may not create any. Tasks then borrow the instances that exist, and none is
// ever created or destroyed.

// usesLayout reports whether a GPU in MIG mode is limited to its existing instances. d.mu is held.
func (d *Driver) usesLayout(c *card) bool {
	return c.static || d.unprivileged(c) || !c.Model.HasMIG()
}

// layout lists the instances that a task could use, as of the last look. d.mu is held.
func (c *card) layout() gpu.Layout {
	var placed []gpu.Placed
	for _, g := range c.last.GIs {
		if p, ok := profileByID(c.Model, g.Profile); ok && g.Usable() {
			placed = append(placed, gpu.Placed{Profile: p.Name, Start: g.Start})
		}
	}
	return gpu.LayoutOf(placed)
}

func profileByID(m gpu.Model, id int) (gpu.Profile, bool) {
	i := slices.IndexFunc(m.Profiles, func(p gpu.Profile) bool { return p.ID == id })
	if i < 0 {
		return gpu.Profile{}, false
	}
	return m.Profiles[i], true
}

// locateInstances fills in the profile and position of instances of which NVML gave only the size, as
// it does without privileges. The positions are a legal layout, not necessarily the real one; they
// only serve to tell the instances apart.
func locateInstances(m gpu.Model, gis []protocol.GPUInstance) {
	var located []*protocol.GPUInstance
	var profiles []gpu.Profile
	for i := range gis {
		if p, ok := profileOfSize(m, gis[i].Slices, gis[i].MemoryMiB); ok && gis[i].Profile == protocol.UnknownProfile {
			located, profiles = append(located, &gis[i]), append(profiles, p)
		}
	}
	for i, start := range m.Arrange(profiles) {
		if g := located[i]; start >= 0 {
			g.Profile, g.Start, g.Size = profiles[i].ID, start, profiles[i].Units
		}
	}
}

// profileOfSize returns the plain profile with that many compute slices and the closest memory.
func profileOfSize(m gpu.Model, compute int, memMiB int64) (gpu.Profile, bool) {
	matches := slices.DeleteFunc(slices.Clone(m.Profiles), func(p gpu.Profile) bool { return p.Attr != "" || p.Compute != compute })
	if len(matches) == 0 {
		return gpu.Profile{}, false
	}
	distance := func(p gpu.Profile) int64 { return max(p.MemoryMiB-memMiB, memMiB-p.MemoryMiB) }
	return slices.MinFunc(matches, func(a, b gpu.Profile) int { return cmp.Compare(distance(a), distance(b)) }), true
}

// pieceFor returns what a slice becomes on its GPU: a whole GPU that is fixed in MIG mode becomes the
// largest instance, and an instance of a static layout is borrowed.
func (d *Driver) pieceFor(s driver.Slice, b *bay) piece {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := piece{Slice: s}
	can := d.capabilities(b.c, time.Now())
	limits := can.Limits(b.c.Model)
	if largest, ok := b.c.Model.Limited(limits).Largest(); ok && s.Mode == gpu.ModeWhole && limits.MIG == gpu.MIGOn {
		p.Mode, p.Profile, p.Start, p.Whole = gpu.ModeMIG, largest.Name, largest.Starts[0], true
	}
	if p.mig() {
		profile, _ := b.c.Model.Profile(p.Profile)
		p.ProfileID, p.Size, p.CI, p.Borrowed = profile.ID, profile.Units, -1, limits.Layout != ""
	}
	return p
}

// borrow assigns an existing instance to a piece.
func (b *bay) borrow(p *piece) error {
	i := slices.IndexFunc(b.l.GIs, func(g protocol.GPUInstance) bool { return g.Profile == p.ProfileID && g.Start == p.Start && g.Usable() })
	if i < 0 {
		return driver.Errorf(driver.ErrIllegal, "GPU %s has no instance %s at %d, and gpupool creates none on it: gpupool gpus -o wide says why", p.GPUID, p.Profile, p.Start)
	}
	g := &b.l.GIs[i]
	switch {
	case slices.Contains(b.borrowed, g.ID):
		return driver.Errorf(driver.ErrOverlap, "instance %s at %d of GPU %s belongs to another task", p.Profile, p.Start, p.GPUID)
	case len(g.Procs) > 0:
		return driver.Errorf(driver.ErrInUse, "instance %s of GPU %s is used by processes that gpupool did not start (%s): end them", p.Profile, p.GPUID, pids(g.Procs))
	}
	b.borrowed = append(b.borrowed, g.ID)
	p.Made, p.GI, p.CI, p.UUID = true, g.ID, g.CIs[0].ID, g.CIs[0].UUID
	return nil
}
