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
// started, or if gpupool may not create any. Tasks then claim the instances that exist, and none is
// ever created or destroyed.

// usesStaticLayout reports whether a GPU in MIG mode is limited to its existing instances. d.mu is held.
func (d *Driver) usesStaticLayout(c *card) bool {
	return c.staticLayout || d.opts.KeepMIG || d.unprivileged(c) || !c.Model.HasMIG()
}

// layout lists the usable instances, as of the last query. d.mu is held.
func (c *card) layout() gpu.Layout {
	var placed []gpu.MIGInstance
	for _, g := range c.state.GIs {
		if p, ok := profileByID(c.Model, g.Profile); ok && g.Usable() {
			placed = append(placed, gpu.MIGInstance{Profile: p.Name, Start: g.Start})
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

// locateInstances fills in the profile and position of instances for which NVML gave only the size, as it does
// without privileges. The positions form a legal layout, not necessarily the real one; they only serve to
// distinguish the instances.
func locateInstances(m gpu.Model, gis []protocol.GPUInstance) {
	var located []*protocol.GPUInstance
	var profiles []gpu.Profile
	for i := range gis {
		if p, ok := profileOfSize(m, gis[i].Slices, gis[i].MemoryMiB); ok && gis[i].Profile == protocol.UnknownProfile {
			located = append(located, &gis[i])
			profiles = append(profiles, p)
		}
	}
	for i, start := range m.Arrange(profiles) {
		if g := located[i]; start >= 0 {
			g.Profile = profiles[i].ID
			g.Start = start
			g.Size = profiles[i].MemoryUnits
		}
	}
}

// profileOfSize returns the plain profile with that many compute slices and the closest memory.
func profileOfSize(m gpu.Model, compute int, memMiB int64) (gpu.Profile, bool) {
	matches := slices.DeleteFunc(slices.Clone(m.Profiles), func(p gpu.Profile) bool {
		return p.Variant != "" || p.ComputeSlices != compute
	})
	if len(matches) == 0 {
		return gpu.Profile{}, false
	}
	distance := func(p gpu.Profile) int64 { return max(p.MemoryMiB-memMiB, memMiB-p.MemoryMiB) }
	return slices.MinFunc(matches, func(a, b gpu.Profile) int { return cmp.Compare(distance(a), distance(b)) }), true
}

// resolveSlice maps a requested slice (a whole GPU, a MIG instance or a share) to the hardware. If the GPU cannot leave
// MIG mode, a request for all of it becomes a request for its largest MIG profile. On a static layout, a MIG slice is
// marked to claim an existing instance.
func (d *Driver) resolveSlice(s driver.Slice, plan *gpuPlan) sliceRecord {
	d.mu.Lock()
	defer d.mu.Unlock()
	record := sliceRecord{Slice: s}
	caps := d.capabilities(plan.card, time.Now())
	limits := caps.Limits(plan.card.Model)
	if largest, ok := plan.card.Model.WithLimits(limits).Largest(); ok && s.Mode == gpu.ModeWhole && limits.MIG == gpu.MIGOn {
		record.Mode = gpu.ModeMIG
		record.Profile = largest.Name
		record.Start = largest.Starts[0]
		record.WholeGPURequested = true
	}
	if record.isMIG() {
		profile, _ := plan.card.Model.Profile(record.Profile)
		record.ProfileID = profile.ID
		record.Size = profile.MemoryUnits
		record.CI = -1 // It has no compute instance yet.
		record.StaticInstance = limits.Layout != ""
	}
	return record
}

// claimStaticInstance assigns an existing instance to a slice.
func (plan *gpuPlan) claimStaticInstance(p *sliceRecord) error {
	i := slices.IndexFunc(plan.state.GIs, func(g protocol.GPUInstance) bool {
		return g.Profile == p.ProfileID && g.Start == p.Start && g.Usable()
	})
	if i < 0 {
		return driver.ErrIllegal.Errorf(
			"GPU %s has no instance %s at %d, and gpupool creates none on it: see gpupool gpus -o wide for the reason",
			p.GPUID, p.Profile, p.Start)
	}
	g := &plan.state.GIs[i]
	switch {
	case slices.Contains(plan.claimedGIs, g.ID):
		return driver.ErrOverlap.Errorf("instance %s at %d of GPU %s belongs to another task", p.Profile, p.Start, p.GPUID)
	case len(g.Procs) > 0:
		return driver.ErrInUse.Errorf("instance %s of GPU %s is used by processes that gpupool did not start (%s): end them",
			p.Profile, p.GPUID, formatPIDs(g.Procs))
	}

	// Claim it, and record the IDs of its GPU instance (GI) and compute instance (CI).
	plan.claimedGIs = append(plan.claimedGIs, g.ID)
	p.GIKnown = true
	p.GI = g.ID
	p.CI = g.CIs[0].ID
	p.UUID = g.CIs[0].UUID
	return nil
}
