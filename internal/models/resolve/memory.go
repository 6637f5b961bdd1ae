package resolve

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// ContextTokens is the longest context that the engine will accept, or 0 if only the engine can tell.
func (rm *Model) ContextTokens() int {
	// These engines fit the context to their KV cache, whose size is known only if a flag sets it (llama.cpp's -c).
	if rm.EngineKind.SharedContext && !rm.Options.FullContext || rm.Options.AutoContext {
		return cmp.Or(rm.EngineKind.FixedContext(rm.Options), rm.Options.KVTokens)
	}
	return cmp.Or(rm.Learned.ContextLimit, max(rm.Options.ContextTokens, 0), rm.Files.ContextTokens)
}

// chosenContext is the context length of the model's command if its owner left that to gpupool, or else 0.
func (rm *Model) chosenContext() int {
	switch o := rm.Options; {
	case !rm.EngineKind.MustFitGPU || o.AutoContext:
		return 0
	case rm.EngineKind.ChoseContext(rm.Launching.Env, o):
		return o.ContextTokens
	case o.ContextTokens > 0 || rm.Source == "" || rm.EngineKind.HasOptionsFile(rm.Launching.Command):
		return 0
	}
	return rm.Files.ContextTokens
}

// HasNoGPU reports whether its workers hold no GPU.
func (rm *Model) HasNoGPU() bool {
	return rm.Scheduling.Workers.Request.GPUs == 0 && !rm.Scheduling.Workers.Request.IsFractional()
}

// Sizing returns what its memory is estimated from.
func (rm *Model) Sizing() sizing.Input {
	return sizing.Input{Kind: rm.EngineKind, Options: rm.Options, Files: rm.Files.Info, GPUs: rm.Scheduling.Workers.Request.GPUs, Parallel: rm.Parallel}
}

// estimate builds the memory model from the files, the command, the declared size and earlier measurements.
func (rm *Model) estimate(gpu Device) cost.Model {
	m := rm.Sizing().Estimate(gpu.SliceMiB)
	request := rm.Scheduling.Workers.Request
	m.AdaptersMiB = m.AdapterSlotsMiB(rm.Launching.LoRA.Rank)
	m.CanSleep, m.CanOffloadKV = m.CanSleep && !rm.Launching.NoSleep, m.CanOffloadKV && !rm.Launching.NoSleep
	m.CanRestOnDisk = m.CanRestOnDisk && !rm.Launching.NoDisk
	m.MeasuredMiB = m.Believable(rm.Learned.MeasuredMiB)
	m.MinKVMiB = max(m.MinKVMiB, rm.Learned.MinKVMiB)
	m.ChosenContext = rm.chosenContext()
	m.ContextLimit = rm.Learned.ContextLimit
	m.MaxKVMiB = rm.Learned.MaxKVMiB
	m.KVDemandTokens = rm.Learned.KVDemandTokens
	switch {
	case rm.Stored.GPUs == "" || rm.HasNoGPU(): // The user declared no size.
	case request.Milli > 0: // a fraction, in thousandths of a GPU
		m.DeclaredShare = float64(request.Milli) / 1000
	case request.GPUs == 0 && request.GPUMemMiB > 0: // an amount of GPU memory
		m.DeclaredLimitMiB = request.GPUMemMiB
	default: // whole GPUs, or all of a MIG instance
		m.DeclaredShare = 1
	}
	return m
}

// applyLearned applies the stored figures if they belong to the model's launch.
func (rm *Model) applyLearned() {
	l := &rm.Launching
	rm.known = catalog.Learned{SettingsDigest: l.Launch}
	// Releases up to 0.5.0 stored the figures under this digest.
	legacy := catalog.Digest(rm.Engine, l.Command, l.Env, l.Dir, rm.Scheduling.Workers.Image, rm.GPUs, l.LoRA.Rank)
	if stored := rm.Stored.Learned; stored != nil && (stored.SettingsDigest == l.Launch || stored.SettingsDigest == legacy && rm.Stored.Files == "") {
		rm.known = *stored
	}
	rm.Learned = rm.known.LearnedMemory
	if rm.known.MeasuredMiB == cost.NoGPUMiB || rm.Sizing().Estimate(0).Believable(rm.known.MeasuredMiB) == 0 {
		rm.Learned.MeasuredMiB = 0 // Releases up to 0.6.0 stored what an engine on the CPU was measured at.
	}
	l.NoSleep, l.NoDisk = rm.Learned.CannotSleep != "", rm.Learned.CannotRestOnDisk != ""
	l.Fallbacks, l.CopyOnceFailure, l.AllPauseChecks = rm.Learned.Fallbacks, rm.Learned.CopyOnceFailure, rm.Learned.PauseChecks
}

// Lesson returns what to store of the figures that its engines have reported, and whether that adds to what is stored.
func (rm *Model) Lesson(reported catalog.LearnedMemory) (_ catalog.Learned, isNew bool) {
	next := catalog.Learned{LearnedMemory: reported, SettingsDigest: rm.known.SettingsDigest}
	return next, !rm.known.Merge(next).Equal(rm.known)
}

// ExpectedTimes estimates how long an engine takes to start, sleep and wake.
func ExpectedTimes(kind engine.Kind, memory cost.Model) cost.Times {
	t := memory.ExpectedTimes()
	if kind.QuickStart { // This engine compiles nothing, so a start takes little longer than reading the weights.
		t.Start = t.Reload + time.Second
	}
	return t
}
