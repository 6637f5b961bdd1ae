package worker

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// hostSample is a hostmem.Budget as a Report has it: 0 means unknown or no limit, so a free figure is at least 1.
// The capacity is measured again each time, because an admin may raise a limit while the worker runs.
type hostSample struct {
	capacityMiB, limitMiB        int64
	limitFreeMiB, machineFreeMiB int64
}

func sampleOf(b hostmem.Budget) hostSample {
	s := hostSample{capacityMiB: b.CapacityMiB, limitMiB: b.LimitMiB}
	if b.IsFreeKnown {
		s.machineFreeMiB = max(b.MachineFreeMiB, 1)
	}
	if b.IsFreeKnown && b.LimitMiB > 0 {
		s.limitFreeMiB = max(b.LimitFreeMiB, 1)
	}
	return s
}

// freeMiB is what the worker's engines can take now.
func (s hostSample) freeMiB() int64 {
	return min(s.machineFreeMiB, cmp.Or(s.limitFreeMiB, s.machineFreeMiB))
}

func (s hostSample) withoutJitter(old hostSample) hostSample {
	if s.limitMiB == old.limitMiB {
		s.limitFreeMiB = ignoreJitter(old.limitFreeMiB, s.limitFreeMiB)
	}
	s.machineFreeMiB = ignoreJitter(old.machineFreeMiB, s.machineFreeMiB)
	return s
}
