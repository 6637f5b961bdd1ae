package nvidia

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// This file derives a GPU's model and its MIG geometry. MIG divides a GPU into memory units and compute slices, such as
// 8 and 7 on an H100. A profile takes some of each, and its placements are the memory units at which an instance may
// start. For example, 3g.40gb takes 4 units and 3 compute slices, and starts at unit 0 or 4.

// reported is the confidence of a profile that comes from NVML.
var reported = gpu.Confidence{ID: "reported", Placement: "reported", Size: "reported"}

// modelOf builds a GPU's model from NVML's data, and fails if that is inconsistent. NVML lists no placements
// without privileges, and driver 535 lists no profiles at all while MIG is off. The missing data is then taken from the
// built-in table or from withDefaultPlacements, and fromNVML is false.
func modelOf(g protocol.GPUInfo, ps []protocol.Profile) (m gpu.Model, fromNVML bool, err error) {
	builtin, isBuiltin := builtinModel(g)
	m = gpu.Model{Key: modelKey(g), Arch: g.Arch, MemoryMiB: g.MemoryMiB, SMs: g.SMs}
	if isBuiltin {
		m.Key = builtin.Key
		m.Arch = builtin.Arch
		m.SMs = builtin.SMs
		m.MinDriver = builtin.MinDriver
		m.MIGChangeNeedsReset = builtin.MIGChangeNeedsReset
	}
	m.MIGChangeNeedsReset = m.MIGChangeNeedsReset || m.Arch == "Ampere"
	if !g.HasMIG { // There are no profiles to learn, so NVML's data is complete.
		return m, true, m.Validate()
	}

	fromNVML = slices.ContainsFunc(ps, func(p protocol.Profile) bool { return len(p.Placements) > 0 })
	if !fromNVML && (builtin.HasMIG() || len(ps) == 0) { // Use the built-in geometry, which is empty for an unknown model.
		m.MemoryUnits = builtin.MemoryUnits
		m.ComputeSlices = builtin.ComputeSlices
		m.Profiles = builtin.Profiles
		return m, false, m.Validate()
	}
	if !fromNVML {
		ps = withDefaultPlacements(ps)
	}

	for _, p := range ps {
		q, err := profileOf(g, p)
		if err != nil {
			return m, true, fmt.Errorf("%s: %w", g.Name, err)
		}
		m.Profiles = append(m.Profiles, q)
		m.ComputeSlices = max(m.ComputeSlices, q.ComputeSlices)
		m.MemoryUnits = max(m.MemoryUnits, slices.Max(q.Starts)+q.MemoryUnits)
	}

	// Sort by memory units, and then by compute slices.
	slices.SortStableFunc(m.Profiles, func(a, b gpu.Profile) int {
		return a.MemoryUnits*100 + a.ComputeSlices - b.MemoryUnits*100 - b.ComputeSlices
	})
	for i, p := range m.Profiles {
		if slices.ContainsFunc(m.Profiles[:i], func(q gpu.Profile) bool { return q.Name == p.Name || q.ID == p.ID }) {
			return m, true, fmt.Errorf("%s: the driver lists profile %s (%d) twice", g.Name, p.Name, p.ID)
		}
	}
	return m, fromNVML, m.Validate()
}

// withDefaultPlacements adds placements by the rule that the GPUs in NVIDIA's MIG user guide follow: memory is divided
// into 2^n equal units, and an instance starts at a multiple of its size.
func withDefaultPlacements(ps []protocol.Profile) []protocol.Profile {
	ps = slices.Clone(ps)
	full := slices.MaxFunc(ps, func(a, b protocol.Profile) int { return cmp.Compare(a.MemoryMiB, b.MemoryMiB) })
	// The number of memory units is that of the compute slices, rounded up to a power of two: 7 slices give 8 units.
	units := min(1<<bits.Len(uint(max(full.Compute, 1)-1)), maxUnits)
	for i, p := range ps {
		// A profile takes units in proportion to its memory, and at least one.
		size := max(int(math.Round(float64(p.MemoryMiB)*float64(units)/float64(max(full.MemoryMiB, 1)))), 1)
		for start := 0; start+size <= units && start+p.Compute <= full.Compute; start += size {
			ps[i].Placements = append(ps[i].Placements, protocol.Placement{Start: start, Size: size})
		}
	}
	return ps
}

// profileOf converts a MIG profile as NVML reports it (p) to gpupool's form (q), and checks that it is consistent.
func profileOf(g protocol.GPUInfo, p protocol.Profile) (gpu.Profile, error) {
	q := gpu.Profile{
		Name:          profileName(g, p),
		ID:            p.ID,
		ComputeSlices: p.Compute,
		MaxPerGPU:     p.MaxInstances,
		SMs:           p.SMs,
		MemoryMiB:     p.MemoryMiB,
		Variant:       p.Attr,
		Confidence:    reported,
	}

	if len(p.Placements) == 0 {
		return q, fmt.Errorf("the driver lists no placement for profile %s, unlike for others", q.Name)
	}
	q.MemoryUnits = p.Placements[0].Size
	for _, x := range p.Placements {
		if x.Size != q.MemoryUnits {
			return q, fmt.Errorf("the driver reports that profile %s takes %d memory units at one placement and %d at another",
				q.Name, q.MemoryUnits, x.Size)
		}
		if x.Start < 0 || x.Size < 1 || x.Start+x.Size > maxUnits {
			return q, fmt.Errorf("the driver places profile %s at %d with %d memory units: expected them within %d",
				q.Name, x.Start, x.Size, maxUnits)
		}
		if !slices.Contains(q.Starts, x.Start) {
			q.Starts = append(q.Starts, x.Start)
		}
	}
	slices.Sort(q.Starts)

	switch {
	case q.ComputeSlices < 1 || q.MaxPerGPU < 1:
		return q, fmt.Errorf("the driver reports that profile %s has %d compute slices and fits %d times",
			q.Name, q.ComputeSlices, q.MaxPerGPU)
	case q.MemoryMiB > g.MemoryMiB:
		return q, fmt.Errorf("the driver reports that profile %s has %d MiB, and the whole GPU %d", q.Name, q.MemoryMiB, g.MemoryMiB)
	}
	return q, nil
}

// maxUnits is the number of bits in a gpu.Mask.
const maxUnits = 16

// profileName returns NVML's name for a profile. For older drivers it derives the name as NVIDIA's tools do.
func profileName(g protocol.GPUInfo, p protocol.Profile) string {
	if name := strings.TrimPrefix(p.Name, "MIG "); name != "" {
		return name
	}
	// The size in the name is the GPU's memory in GiB times the profile's share of it, rounded up to eighths.
	whole := math.Ceil(float64(g.MemoryMiB) / 1024)
	eighths := math.Ceil(8 * float64(p.MemoryMiB) / float64(max(g.MemoryMiB, 1)))
	name := fmt.Sprintf("%dg.%.0fgb", p.Compute, math.Round(eighths/8*whole))
	switch p.Attr {
	case "":
		return name
	case "no_me":
		return name + "-me"
	}
	return name + "+" + p.Attr
}

// ModelNamed returns the model for a product name and memory size, as found in Kubernetes node labels.
func ModelNamed(name string, memMiB int64) gpu.Model {
	g := protocol.GPUInfo{Name: strings.ReplaceAll(name, "-", " "), MemoryMiB: memMiB}
	if m, known := builtinModel(g); known {
		return m
	}
	return gpu.Model{Key: modelKey(g), MemoryMiB: memMiB}
}

// ModelWithProfile returns the built-in model that matches a product name and has a given MIG profile.
func ModelWithProfile(name, profile string) (best gpu.Model, known bool) {
	for _, m := range gpu.Builtin() {
		if _, has := m.Profile(profile); !has || ModelNamed(name, m.MemoryMiB).Key != m.Key {
			continue
		}
		size := m.Key[strings.LastIndexByte(m.Key, '-')+1:]
		// Take the first match, but prefer a model whose size, such as 80GB, appears in the product name.
		if named := hasWord(name, size); named || best.Key == "" {
			best, known = m, true
		}
	}
	return best, known
}

// memoryByName returns the memory of the built-in model that a GPU's name stands for, or 0.
func memoryByName(name string) (mib int64) {
	words := strings.ReplaceAll(strings.ToUpper(name), " ", "-")
	for _, m := range gpu.Builtin() {
		// Skip the models of other product families.
		if same, _ := builtinModel(protocol.GPUInfo{Name: name, MemoryMiB: m.MemoryMiB}); same.Key != m.Key {
			continue
		}
		size := m.Key[strings.LastIndexByte(m.Key, '-')+1:]
		// Take the family's first model, but prefer one whose size appears in the name. The H100 NVL has 94 GB.
		if mib == 0 || hasWord(words, size) || m.Key == "H100-94GB" && hasWord(words, "NVL") {
			mib = m.MemoryMiB
		}
	}
	return mib
}

// builtinModel returns the built-in model of the GPU's family with the closest memory size, within 6 %.
func builtinModel(g protocol.GPUInfo) (gpu.Model, bool) {
	name := strings.ReplaceAll(strings.ToUpper(g.Name), " ", "-")
	var best gpu.Model
	maxDistance := 0.06 * float64(g.MemoryMiB)
	for _, m := range gpu.Builtin() {
		family, _, _ := strings.Cut(strings.ToUpper(m.Key), "-")
		if family == "RTX" { // RTX alone would also match unrelated products.
			family = "RTX-PRO-6000"
		}
		if distance := math.Abs(float64(m.MemoryMiB - g.MemoryMiB)); hasWord(name, family) && distance < maxDistance {
			best = m
			maxDistance = distance
		}
	}
	return best, best.Key != ""
}

// hasWord reports whether a dash-separated name contains w as a whole word, so that L4 does not match L40S.
func hasWord(name, w string) bool {
	return strings.Contains("-"+name+"-", "-"+w+"-")
}

// modelKey derives a key for a model that is not in the built-in table.
func modelKey(g protocol.GPUInfo) string {
	key := strings.ReplaceAll(strings.TrimPrefix(strings.TrimPrefix(g.Name, "NVIDIA "), "Tesla "), " ", "-")
	return fmt.Sprintf("%s-%dGB", cmp.Or(key, "GPU"), (g.MemoryMiB+512)/1024)
}

// diffFromBuiltin describes how a model's MIG geometry differs from the built-in table. It returns "" if placement is
// not affected, or if the table lacks the model.
func diffFromBuiltin(m gpu.Model) string {
	for _, b := range gpu.Builtin() {
		if b.Key != m.Key || !b.HasMIG() || !m.HasMIG() {
			continue
		}
		if b.MemoryUnits != m.MemoryUnits || b.ComputeSlices != m.ComputeSlices {
			return fmt.Sprintf("%d memory units and %d compute slices, the table says %d and %d",
				m.MemoryUnits, m.ComputeSlices, b.MemoryUnits, b.ComputeSlices)
		}

		var out []string
		// Here and below, p is a profile of m, and q is a profile of the built-in table.
		for _, p := range m.Profiles {
			q, ok := profileByID(b, p.ID)
			switch {
			case !ok:
				out = append(out, p.Name+" is not in the table")
			case !sameShape(p, q):
				out = append(out, fmt.Sprintf("%s takes %d units at %v, at most %d of it; the table's %s takes %d at %v, at most %d",
					p.Name, p.MemoryUnits, p.Starts, p.MaxPerGPU,
					q.Name, q.MemoryUnits, q.Starts, q.MaxPerGPU))
			}
		}
		for _, q := range b.Profiles {
			if _, ok := profileByID(m, q.ID); !ok {
				out = append(out, q.Name+" of the table is missing")
			}
		}
		return strings.Join(out, "; ")
	}
	return ""
}

// sameShape reports whether two profiles have the same name and occupy a GPU alike.
func sameShape(p, q gpu.Profile) bool {
	return p.Name == q.Name && p.MemoryUnits == q.MemoryUnits && p.ComputeSlices == q.ComputeSlices &&
		p.MaxPerGPU == q.MaxPerGPU && slices.Equal(p.Starts, q.Starts)
}
