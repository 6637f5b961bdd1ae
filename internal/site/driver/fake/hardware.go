// Package fake simulates any number of GPU hosts, and enforces the constraints of real hardware.
//
// Hardware is the bare state machine, without clock or lock, for the simulator. Driver adds latency, load and
// fault injection, for the server and for tests. The cost of CreateSlices and Free is linear in the size of the
// allocation; Observe and Usage visit everything.
package fake

import (
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Times holds the latencies of hardware operations. NVIDIA publishes none, so the defaults are assumptions.
type Times struct {
	SetMIG     time.Duration // switching MIG mode without a GPU reset
	SetMIGSlow time.Duration // switching MIG mode with a reset (Ampere)
	Create     time.Duration // a GPU instance with its compute instance
	Destroy    time.Duration
	Whole      time.Duration // allocating a whole GPU
	Share      time.Duration // starting a share (MPS)
}

// DefaultTimes returns the assumed latencies.
func DefaultTimes() Times {
	return Times{
		SetMIG:     time.Second,
		SetMIGSlow: 10 * time.Second,
		Create:     time.Second,
		Destroy:    time.Second,
		Whole:      100 * time.Millisecond,
		Share:      200 * time.Millisecond,
	}
}

// Hardware is the state of a simulated cluster's GPUs. It is not safe for concurrent use.
type Hardware struct {
	hosts  []gpu.HostInfo
	models []gpu.Model // only the models in use
	times  Times
	boards map[string]*Board // the simulated physical GPUs, by UUID
	parts  map[work.Owner]*part
	freed  driver.FreedOwners
}

// part records the GPUs of one task member's allocation, which consists of slices: whole GPUs, shares or MIG instances.
// It is small because the simulator creates millions.
type part struct {
	boards           []*Board     // the GPU of each slice, in order
	inline           [1]*Board    // backs boards for a single slice, to avoid an allocation
	partiallyApplied bool         // a CreateSlices or Free failed halfway
	created          *driver.Part // set by Driver; nil in the simulator
}

// NewHardware returns hosts with no allocations. models must include the model of every GPU.
func NewHardware(hosts []gpu.HostInfo, models []gpu.Model, t Times) (*Hardware, error) {
	h := &Hardware{hosts: hosts, times: t, boards: map[string]*Board{}, parts: map[work.Owner]*part{}}
	byKey := map[string]gpu.Model{}
	geos := map[string]*gpu.Geometry{}
	for _, m := range models {
		if err := m.Validate(); err != nil {
			return nil, err
		}
		byKey[m.Key] = m
	}
	for _, host := range hosts {
		for _, g := range host.GPUs {
			if m, known := byKey[g.Model]; known && geos[g.Model] == nil {
				geos[g.Model] = gpu.NewGeometry(m)
			}
			switch {
			case geos[g.Model] == nil:
				return nil, fmt.Errorf("host %s: GPU model %s is not known", host.Name, g.Model)
			case h.boards[g.ID] != nil:
				return nil, fmt.Errorf("host %s: GPU %s is named twice", host.Name, g.ID)
			}
			h.boards[g.ID] = &Board{geo: geos[g.Model], host: host.Name}
		}
	}
	h.models = slices.DeleteFunc(slices.Clone(models), func(m gpu.Model) bool { return geos[m.Key] == nil })
	return h, nil
}

// CreateSlices allocates or resizes a part as driver.Driver specifies, and returns the simulated latency.
func (h *Hardware) CreateSlices(p driver.Part) (took time.Duration, err error) {
	if old := h.parts[p.Owner]; old != nil {
		if old.partiallyApplied {
			return 0, driver.ErrPartiallyApplied.Errorf("an earlier call for %s failed halfway: free it first", p.Owner)
		}
		return h.resize(old, &p)
	}
	if h.freed.Has(p.Owner) {
		return 0, driver.ErrFreed.Errorf("%s was freed already: an owner is never used twice", p.Owner)
	}

	// Create all slices or none: a failure frees those that were already created.
	created := &part{}
	created.boards = created.inline[:0]
	for i := range p.Slices {
		s := &p.Slices[i]
		b, err := h.boardOf(p.Host, s.GPUID)
		var d time.Duration
		if err == nil {
			d, err = h.createSlice(b, p.Owner, s)
		}
		if err != nil {
			for _, b := range created.boards {
				b.free(p.Owner) //nolint:errcheck // It has no processes yet.
			}
			return 0, err
		}
		created.boards = append(created.boards, b)
		took = max(took, d) // GPUs are prepared in parallel.
	}
	h.parts[p.Owner] = created
	return took, nil
}

func (h *Hardware) boardOf(host, id string) (*Board, error) {
	b := h.boards[id]
	if b == nil || b.host != host {
		return nil, driver.ErrNoDevice.Errorf("host %s has no GPU %s", host, id)
	}
	return b, nil
}

// createSlice allocates one slice, switching the MIG mode of an empty GPU if necessary.
func (h *Hardware) createSlice(b *Board, o work.Owner, s *driver.Slice) (time.Duration, error) {
	var took time.Duration
	if wantMIG := s.Mode == gpu.ModeMIG; wantMIG != b.mig && b.empty() && b.geo.Model.HasMIG() {
		if err := b.SetMIG(wantMIG); err != nil {
			return 0, err
		}
		took = h.times.SetMIG
		if b.geo.Model.MIGChangeNeedsReset {
			took = h.times.SetMIGSlow
		}
	}
	switch s.Mode {
	case gpu.ModeWhole:
		return took + h.times.Whole, b.takeWhole(o)
	case gpu.ModeShared:
		if s.Share == nil {
			return 0, driver.ErrIllegal.Errorf("a shared slice needs its share")
		}
		return took + h.times.Share, b.takeShare(o, *s.Share)
	case gpu.ModeMIG:
		gi, err := b.CreateGI(s.Profile, s.Start)
		if err != nil {
			return 0, err
		}
		b.held[len(b.held)-1].owner = o // the GPU instance that CreateGI has just appended
		return took + h.times.Create, b.CreateCI(gi)
	}
	return 0, driver.ErrIllegal.Errorf("a slice cannot be made in mode %q", s.Mode)
}

// Free releases an owner's slices and returns the simulated latency.
func (h *Hardware) Free(host string, o work.Owner) (took time.Duration, err error) {
	p := h.parts[o]
	if p == nil {
		h.freed.Add(o)
		return 0, nil
	}
	for _, b := range p.boards {
		if b.lostReason != "" { // The GPU has failed.
			continue // Recovering the GPU takes a reset, which destroys its instances.
		}
		if err := b.free(o); err != nil {
			return 0, err
		}
		if b.mig {
			took = h.times.Destroy
		}
	}
	delete(h.parts, o)
	h.freed.Add(o)
	return took, nil
}
