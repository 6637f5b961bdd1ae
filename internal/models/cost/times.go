package cost

import (
	"cmp"
	"time"
)

// Times is how long an engine takes to change state.
type Times struct {
	Start      time.Duration // from no process to ready
	FirstSleep time.Duration // slower than later ones, because it pins the host buffers
	Sleep      time.Duration
	Wake       time.Duration
	Reload     time.Duration // loading different weights from disk into a running engine
}

// Published times of vLLM.
const (
	// ColdStart lies between the 38-58 s that vLLM's blog reports for small models and the 85-155 s that
	// llm-d's actuation report has for a 32B model on H100s.
	ColdStart = 90 * time.Second

	// If the size of the weights is known, the start time is linear in it. The line passes through the midpoints of the
	// two ranges above, at 0 and 61 GiB.
	startBase   = 48 * time.Second
	startPerGiB = 1180 * time.Millisecond

	// An 8B model sleeps in 0.343 s on an H20 (vLLM pull request 58066) and wakes in 0.328 s on an 80 GB GPU
	// (llm-d-benchmark pull request 399). Both reports give 0.37-0.41 s for each GiB of the first sleep.
	transferBase     = 50 * time.Millisecond
	transferPerGiB   = 22500 * time.Microsecond
	firstSleepPerGiB = 400 * time.Millisecond

	// ReloadPerGiB comes from vLLM's level 2 wake, which reads the weights again in 6.84 s for Qwen3-8B on an A100.
	ReloadPerGiB = 447 * time.Millisecond
	// DiscardTime is a sleep at level 2, which copies no weights. It is an assumption.
	DiscardTime = 310 * time.Millisecond

	referenceMiB = 15667 // Qwen3-8B's weights, assumed for a model of unknown size

	// PlannedSwitch is the sleep of one model plus the wake of the next that Aegaeon (SOSP '25) plans with
	// on an H800. MeasuredSwitch is the pessimistic case: twice the 2.19 s that Qwen3-8B took to wake on an
	// A100 with LoRA enabled (vLLM pull request 48337).
	PlannedSwitch  = 1758 * time.Millisecond
	MeasuredSwitch = 4400 * time.Millisecond
)

// ExpectedTimes estimates the model's times from the size of its weights. Each GPU has its own link to the host,
// but a start reads all weights from one disk.
func (m Model) ExpectedTimes() Times {
	// scale returns the time for mib at a given time per GiB. The shift divides by 1024.
	scale := func(perGiB time.Duration, mib int64) time.Duration { return time.Duration(int64(perGiB) * mib >> 10) }
	mib := int64(referenceMiB) // weights on each GPU
	start := ColdStart
	if m.WeightsMiB > 0 {
		mib = m.WeightsMiB / m.devices()
		start = startBase + scale(startPerGiB, m.WeightsMiB)
	}
	transfer := transferBase + scale(transferPerGiB, mib)
	return Times{
		Start:      start,
		FirstSleep: max(scale(firstSleepPerGiB, mib), transfer),
		Sleep:      transfer,
		Wake:       transfer,
		Reload:     scale(ReloadPerGiB, mib),
	}
}

// The parts of a sleep that copies only what has changed (engine/copyonce.py).
const (
	// These two were measured for Qwen3-8B by make test-cuda, which runs vLLM's code but no driver.
	copyOnceCPU = 50 * time.Millisecond
	copyOnceMiB = 674 // on an H100, mostly the sampler's token counts for 1,024 sequences; 192 on smaller GPUs

	checksumPerGiB = time.Millisecond // It assumes that the GPU reads its memory as fast as an RTX 4090 does.
	// unmapPerGiB is an allowance. Of the published sleep of 0.343 s, PCIe 5 leaves less than 0.09 s for all but the copy.
	unmapPerGiB = 2 * time.Millisecond
)

// CopyOnceSleep estimates a repeated sleep that copies only what has changed, from the time of one that copies
// everything. The first sleep after a start or a reload takes as long as it otherwise does.
func (m Model) CopyOnceSleep(stock time.Duration) time.Duration {
	weightsMiB := max(cmp.Or(m.WeightsMiB, referenceMiB)/m.devices(), 1)
	copying := int64(stock) * (copyOnceMiB + m.AdaptersMiB/m.devices()) / weightsMiB
	return min(stock, copyOnceCPU+time.Duration(copying+int64(checksumPerGiB+unmapPerGiB)*weightsMiB>>10))
}

// CopyOnceWake adds the check of the weights to the time of a stock wake.
func (m Model) CopyOnceWake(stock time.Duration) time.Duration {
	return stock + m.ReadTime(checksumPerGiB)/time.Duration(m.devices())
}

// ReadTime is the time to read all the model's weights from one disk.
func (m Model) ReadTime(perGiB time.Duration) time.Duration {
	return time.Duration(int64(perGiB) * m.WeightsMiB >> 10)
}
