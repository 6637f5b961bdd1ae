package gpu

import (
	"slices"
)

// These values record the evidence for each MIG profile's NVML ID, placements and size.
//
// The figures below come from NVIDIA's MIG user guide and from published driver captures. Where no source gives a
// profile's memory, it is a safe lower bound: twice that of the profile with half the memory units.
var (
	verified         = Confidence{ID: "verified", Placement: "verified", Size: "verified"}
	verifiedByMock   = Confidence{ID: "verified", Placement: "verified-mock+derived", Size: "verified"}
	captured         = Confidence{ID: "verified", Placement: "verified (capture)", Size: "verified"}
	derivedFromGuide = Confidence{
		ID:        "verified",
		Placement: "derived (same geometry; NVIDIA nvml-mock table from guide diagram)",
		Size:      "verified",
	}
	derived           = Confidence{ID: "verified", Placement: "derived", Size: "verified"}
	doubled           = Confidence{ID: "verified", Placement: "derived", Size: "partial; memory doubled from the next smaller profile"}
	fromFixture       = Confidence{ID: "verified", Placement: "derived", Size: "weak (7g memory only from a third-party test fixture)"}
	doubledUnknownSMs = Confidence{ID: "assumed", Placement: "derived", Size: "unknown; memory doubled from the next smaller profile"}
	doubledAssumedID  = Confidence{ID: "assumed", Placement: "derived", Size: "partial; memory doubled from the next smaller profile"}
	singleCapture     = Confidence{ID: "single capture", Placement: "single capture", Size: "single capture"}
	assumed           = Confidence{
		ID:        "assumed",
		Placement: "assumed (names only; geometry of the other seven-slice boards)",
		Size:      "assumed (from the name, decimal GB)",
	}
)

// All seven-slice boards have these profiles. Only their names and sizes differ.
var (
	mig1g       = Profile{ID: 19, ComputeSlices: 1, MemoryUnits: 1, Starts: []int{0, 1, 2, 3, 4, 5, 6}, MaxPerGPU: 7}
	mig1gMedia  = Profile{ID: 20, ComputeSlices: 1, MemoryUnits: 1, Starts: []int{0, 1, 2, 3, 4, 5, 6}, MaxPerGPU: 1, Variant: "me"}
	mig1gDouble = Profile{ID: 15, ComputeSlices: 1, MemoryUnits: 2, Starts: []int{0, 2, 4, 6}, MaxPerGPU: 4}
	mig2g       = Profile{ID: 14, ComputeSlices: 2, MemoryUnits: 2, Starts: []int{0, 2, 4}, MaxPerGPU: 3}
	mig3g       = Profile{ID: 9, ComputeSlices: 3, MemoryUnits: 4, Starts: []int{0, 4}, MaxPerGPU: 2}
	mig4g       = Profile{ID: 5, ComputeSlices: 4, MemoryUnits: 4, Starts: []int{0}, MaxPerGPU: 1}
	mig7g       = Profile{ID: 0, ComputeSlices: 7, MemoryUnits: 8, Starts: []int{0}, MaxPerGPU: 1}
)

// The plain profiles of the RTX PRO 6000, which has four compute slices.
var (
	rtx1g = Profile{
		Name:          "1g.24gb",
		ID:            14,
		ComputeSlices: 1,
		MemoryUnits:   3,
		Starts:        []int{0, 3, 6, 9},
		MaxPerGPU:     4,
		SMs:           46,
		MemoryMiB:     24186,
		Confidence:    singleCapture,
	}
	rtx2g = Profile{
		Name:          "2g.48gb",
		ID:            5,
		ComputeSlices: 2,
		MemoryUnits:   6,
		Starts:        []int{0, 6},
		MaxPerGPU:     2,
		SMs:           94,
		MemoryMiB:     48517,
		Confidence:    singleCapture,
	}
	rtx4g = Profile{
		Name:          "4g.96gb",
		ID:            0,
		ComputeSlices: 4,
		MemoryUnits:   12,
		Starts:        []int{0},
		MaxPerGPU:     1,
		SMs:           188,
		MemoryMiB:     97280,
		Confidence:    singleCapture,
	}
)

// sized returns a copy of the profile with the name and size that it has on a particular board.
// sms is its number of streaming multiprocessors, or 0 if that is not known.
func (p Profile) sized(name string, sms int, memoryMiB int64, c Confidence) Profile {
	p.Name = name
	p.SMs = sms
	p.MemoryMiB = memoryMiB
	p.Confidence = c
	return p
}

// variant returns a profile of the same size with other media or graphics engines.
func (p Profile) variant(name, attr string, id, maxInstances int) Profile {
	p.Name = name
	p.Variant = attr
	p.ID = id
	p.MaxPerGPU = maxInstances
	return p
}

// Builtin returns the models that are known without a driver. A model that a driver reports takes precedence.
// The caller may modify the result.
func Builtin() []Model {
	models := slices.Concat(ampereBoards(), hopperBoards(), blackwellBoards(), assumedBoards(), boardsWithoutMIG())
	for n, m := range models {
		whole, _ := m.Largest() // It spans the board, and is zero for a board without MIG.
		models[n].MemoryUnits, models[n].ComputeSlices = whole.MemoryUnits, whole.ComputeSlices
		for i, p := range m.Profiles {
			m.Profiles[i].Starts = slices.Clone(p.Starts)
		}
	}
	return models
}

func ampereBoards() []Model {
	return []Model{
		{
			Key:                 "A100-40GB",
			Arch:                "Ampere",
			MemoryMiB:           40960,
			SMs:                 108,
			MinDriver:           "450.80.02 (R450)",
			MIGChangeNeedsReset: true,
			Profiles: []Profile{
				mig1g.sized("1g.5gb", 14, 4864, verified),
				mig1gMedia.sized("1g.5gb+me", 14, 4864, verifiedByMock),
				mig1gDouble.sized("1g.10gb", 14, 9850, verified),
				mig2g.sized("2g.10gb", 28, 9850, verified),
				mig3g.sized("3g.20gb", 42, 19968, verified),
				mig4g.sized("4g.20gb", 56, 19968, verified),
				mig7g.sized("7g.40gb", 98, 40192, verified),
			},
		},
		{
			Key:                 "A100-80GB",
			Arch:                "Ampere",
			MemoryMiB:           81920,
			SMs:                 108,
			MinDriver:           "450.80.02 (R450)",
			MIGChangeNeedsReset: true,
			Profiles: []Profile{
				mig1g.sized("1g.10gb", 14, 9728, verified),
				mig1gMedia.sized("1g.10gb+me", 14, 9728, verified),
				mig1gDouble.sized("1g.20gb", 14, 19968, verified),
				mig2g.sized("2g.20gb", 28, 19968, verified),
				mig3g.sized("3g.40gb", 42, 40192, verified),
				mig4g.sized("4g.40gb", 56, 40192, verified),
				mig7g.sized("7g.80gb", 98, 80896, verified),
			},
		},
	}
}

func hopperBoards() []Model {
	return []Model{
		{
			Key:       "H100-80GB",
			Arch:      "Hopper",
			MemoryMiB: 81559,
			SMs:       132,
			MinDriver: "525.85.12 (R525)",
			Profiles: []Profile{
				mig1g.sized("1g.10gb", 16, 9984, captured),
				mig1gMedia.sized("1g.10gb+me", 16, 9984, captured),
				mig1gDouble.sized("1g.20gb", 26, 20090, captured),
				mig2g.sized("2g.20gb", 32, 20090, derivedFromGuide),
				mig3g.sized("3g.40gb", 60, 40448, derivedFromGuide),
				mig4g.sized("4g.40gb", 64, 40448, derivedFromGuide),
				mig7g.sized("7g.80gb", 132, 81152, derivedFromGuide),
			},
		},
		{
			Key:       "H100-94GB",
			Arch:      "Hopper",
			MemoryMiB: 95830,
			SMs:       132,
			MinDriver: "525.85.12 (R525)",
			Profiles: []Profile{
				mig1g.sized("1g.12gb", 16, 11008, derived),
				mig1gMedia.sized("1g.12gb+me", 16, 11008, derived),
				mig1gDouble.sized("1g.24gb", 26, 22138, derived),
				mig2g.sized("2g.24gb", 32, 22138, derived),
				mig3g.sized("3g.47gb", 60, 44277, doubled),
				mig4g.sized("4g.47gb", 64, 44277, doubled),
				mig7g.sized("7g.94gb", 132, 88555, doubled),
			},
		},
		{
			Key:       "GH200-96GB",
			Arch:      "Hopper",
			MemoryMiB: 94208,
			SMs:       132,
			MinDriver: "GH200: R535 (recalled); H20: 535.161.07",
			Profiles: []Profile{
				mig1g.sized("1g.12gb", 16, 11264, derived),
				mig1gMedia.sized("1g.12gb+me", 16, 11264, derived),
				mig1gDouble.sized("1g.24gb", 26, 23552, derived),
				mig2g.sized("2g.24gb", 32, 23552, derived),
				mig3g.sized("3g.48gb", 60, 47104, doubled),
				mig4g.sized("4g.48gb", 64, 47104, doubled),
				mig7g.sized("7g.96gb", 132, 94208, doubled),
			},
		},
		{
			Key:       "H200-141GB",
			Arch:      "Hopper",
			MemoryMiB: 143360,
			SMs:       132,
			MinDriver: "550.90.07 (R550)",
			Profiles: []Profile{
				mig1g.sized("1g.18gb", 16, 16384, derived),
				mig1gMedia.sized("1g.18gb+me", 16, 16384, derived),
				mig1gDouble.sized("1g.35gb", 26, 33024, derived),
				mig2g.sized("2g.35gb", 32, 33024, derived),
				mig3g.sized("3g.71gb", 60, 71168, derived),
				mig4g.sized("4g.71gb", 64, 71168, derived),
				mig7g.sized("7g.141gb", 132, 143360, fromFixture),
			},
		},
	}
}

func blackwellBoards() []Model {
	return []Model{
		{
			Key:       "B200-180GB",
			Arch:      "Blackwell",
			MemoryMiB: 183359,
			SMs:       148,
			MinDriver: "570.133.20 (R570)",
			Profiles: []Profile{
				mig1g.sized("1g.23gb", 18, 22528, derived),
				mig1gMedia.sized("1g.23gb+me", 18, 22528, derived),
				mig1gDouble.sized("1g.45gb", 30, 45312, derived),
				mig2g.sized("2g.45gb", 36, 45312, derived),
				mig3g.sized("3g.90gb", 0, 90624, doubledUnknownSMs),
				mig4g.sized("4g.90gb", 0, 90624, doubledUnknownSMs),
				mig7g.sized("7g.180gb", 148, 181248, doubledAssumedID),
			},
		},
		{
			Key:       "GB200-186GB",
			Arch:      "Blackwell",
			MemoryMiB: 189471,
			MinDriver: "570.133.20 (R570)",
			Profiles: []Profile{
				mig1g.sized("1g.23gb", 18, 22528, derived),
				mig1gMedia.sized("1g.23gb+me", 18, 22528, derived),
				mig1gDouble.sized("1g.47gb", 32, 46592, derived),
				mig2g.sized("2g.47gb", 38, 46592, derived),
				mig3g.sized("3g.93gb", 0, 93184, doubledUnknownSMs),
				mig4g.sized("4g.93gb", 0, 93184, doubledUnknownSMs),
				mig7g.sized("7g.186gb", 0, 186368, doubledUnknownSMs),
			},
		},
		{
			Key:       "RTX-PRO-6000-Blackwell",
			Arch:      "Blackwell",
			MemoryMiB: 97280,
			SMs:       188,
			MinDriver: "575.51.03 (R575)",
			Profiles: []Profile{
				rtx1g,
				rtx1g.variant("1g.24gb+me", "me", 21, 1),
				rtx1g.variant("1g.24gb+gfx", "gfx", 47, 4),
				rtx1g.variant("1g.24gb+me.all", "me.all", 65, 1),
				rtx1g.variant("1g.24gb-me", "no_me", 67, 4),
				rtx2g,
				rtx2g.variant("2g.48gb+gfx", "gfx", 35, 2),
				rtx2g.variant("2g.48gb+me.all", "me.all", 64, 1),
				rtx2g.variant("2g.48gb-me", "no_me", 66, 2),
				rtx4g,
				rtx4g.variant("4g.96gb+gfx", "gfx", 32, 1),
			},
		},
	}
}

// assumedBoards are the boards for which only the names of the profiles are published.
func assumedBoards() []Model {
	return []Model{
		{
			Key:       "B300",
			Arch:      "Blackwell",
			MemoryMiB: 256538,
			MinDriver: "580.82.07 (R580)",
			Profiles: []Profile{
				mig1g.sized("1g.34gb", 0, 32424, assumed),
				mig1gDouble.sized("1g.67gb", 0, 63896, assumed),
				mig2g.sized("2g.67gb", 0, 63896, assumed),
				mig3g.sized("3g.135gb", 0, 128746, assumed),
				mig4g.sized("4g.135gb", 0, 128746, assumed),
				mig7g.sized("7g.269gb", 0, 256538, assumed),
			},
		},
		{
			Key:       "GB300",
			Arch:      "Blackwell",
			MemoryMiB: 284208,
			MinDriver: "595.58.03 (R595, DGX Station row)",
			Profiles: []Profile{
				mig1g.sized("1g.35gb", 0, 33378, assumed),
				mig1gDouble.sized("1g.70gb", 0, 66757, assumed),
				mig2g.sized("2g.70gb", 0, 66757, assumed),
				mig3g.sized("3g.139gb", 0, 132560, assumed),
				mig4g.sized("4g.139gb", 0, 132560, assumed),
				mig7g.sized("7g.278gb", 0, 265121, assumed),
			},
		},
		{Key: "GH200-144GB", Arch: "Hopper", MemoryMiB: 137329, MinDriver: "unknown", Profiles: []Profile{
			mig1g.sized("1g.18gb", 0, 17166, assumed),
			mig1gDouble.sized("1g.36gb", 0, 34332, assumed),
			mig2g.sized("2g.36gb", 0, 34332, assumed),
			mig3g.sized("3g.72gb", 0, 68664, assumed),
			mig4g.sized("4g.72gb", 0, 68664, assumed),
			mig7g.sized("7g.144gb", 0, 137329, assumed),
		}},
	}
}

func boardsWithoutMIG() []Model {
	return []Model{
		{Key: "P100-16GB", Arch: "Pascal", MemoryMiB: 16384, SMs: 56},
		{Key: "V100-16GB", Arch: "Volta", MemoryMiB: 16384, SMs: 80},
		{Key: "V100-32GB", Arch: "Volta", MemoryMiB: 32768, SMs: 80},
		{Key: "T4", Arch: "Turing", MemoryMiB: 15360, SMs: 40},
		{Key: "A10", Arch: "Ampere", MemoryMiB: 23028, SMs: 72},
		{Key: "L4", Arch: "Ada", MemoryMiB: 23034, SMs: 58},
		{Key: "L40S", Arch: "Ada", MemoryMiB: 46068, SMs: 142},
	}
}
