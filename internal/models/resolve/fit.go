package resolve

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// A model that can never fit must not reach the scheduler, which would evict others for each of its starts. A new one is
// refused. One that is stored or declared already stays, and is not started if that is certain to fail.

// CheckFit refuses a model whose files cannot be read, or that certainly cannot fit.
func (rm *Model) CheckFit(s *Server) error {
	if err := rm.Files.FatalErr(); err != nil {
		return Invalid(rm.Name, err)
	}
	if rm.Base != "" { // A LoRA adapter runs in the engines of its base model.
		return nil
	}
	if r := rm.Scheduling.Workers.Request; rm.Options.Devices > max(r.GPUs, 1) {
		return work.Invalidf("model %s is split over %d GPUs by its command, and --gpus gives it %s: leave out --gpus",
			rm.Name, rm.Options.Devices, r)
	}
	if o := rm.Options; o.TensorParallel > 0 && rm.Files.Heads%o.TensorParallel != 0 && !o.EstimateUnreliable {
		return work.Invalidf("model %s has %d attention heads, which cannot be split over %d GPUs: give a tensor-parallel size that divides them",
			rm.Name, rm.Files.Heads, o.TensorParallel)
	}

	if err := rm.checkRaisedContext(); err != nil {
		return err
	}
	return rm.NeverFits(s)
}

// NeverFits returns an error if a model with an engine certainly fits no GPU that it can get, and none can be added.
func (rm *Model) NeverFits(s *Server) error {
	if s.Autoscaled {
		return nil
	}
	return rm.checkFitsPresentGPUs(s)
}

func (rm *Model) checkFitsPresentGPUs(s *Server) error {
	dev := rm.Device
	// The estimate is not certain for llama.cpp, which offloads what does not fit to host memory, nor with flags such as
	// --quantization, which shrink a model.
	estimateIsCertain := rm.EngineKind.MustFitGPU && !rm.Options.EstimateUnreliable
	if reason := rm.ExplainTooLarge(dev, dev.SliceMiB, "the most it can get is "+dev.String()); reason != "" && estimateIsCertain {
		return work.Errorf(work.CodeImpossible, "model %s can never fit: %s", rm.Name, reason).In("source")
	}
	return rm.checkFitsHost(s)
}

// checkFitsHost refuses weights that exceed the GPUs and the host memory together. Each token would read them from disk.
func (rm *Model) checkFitsHost(s *Server) error {
	host := s.LargestHost(rm.Scheduling.Workers)
	gpuMiB, hostMiB := int64(0), max(host.MemMiB, s.HostMiB)
	for _, g := range host.GPUs {
		gpuMiB += g.TotalMiB
	}
	if !rm.EngineKind.SplitsLayers || host.MemMiB == 0 || rm.Files.WeightsMiB <= gpuMiB+hostMiB || slices.Contains(rm.Launching.Command, "--rpc") {
		return nil
	}
	return work.Errorf(work.CodeImpossible, "model %s can never fit: its weights take %s, and the largest host has %s of GPU memory "+
		"and %s of RAM: use a smaller quantisation", rm.Name, cost.GiB(rm.Files.WeightsMiB), cost.GiB(gpuMiB), cost.GiB(hostMiB)).In("source")
}

// NeverStarts is NeverFits for a model that stays, and so counts only what makes every start fail. llama.cpp reads from
// disk what exceeds the host's memory, and a context that gpupool has chosen is shortened after a start without room for it.
func (rm *Model) NeverStarts(s *Server) error {
	awaitsLargerNode := s.Autoscaled && !rm.Scheduling.Workers.Request.IsFractional() // See askForLargerGPU.
	if !rm.EngineKind.MustFitGPU || awaitsLargerNode {
		return nil
	}
	if rm.chosenContext() > 0 {
		rm = new(*rm)
		rm.Options.AutoContext = true // It then needs no particular KV cache.
	}
	return rm.checkFitsPresentGPUs(s)
}

// withholdIfTooLarge keeps a stored model from the scheduler while it can never start. An engine that has run disproves the
// estimate, and a revision with a fallback gets its one trial.
func (rm *Model) withholdIfTooLarge(s *Server) {
	state := rm.Stored.History.Latest().State
	hasNeverRun := (state == revision.Untried || state == revision.Failed) && rm.Learned.MeasuredMiB == 0
	if !hasNeverRun || rm.Previous != nil || rm.Unprepared || rm.HasNoGPU() {
		return
	}
	if err := rm.NeverStarts(s); err != nil {
		rm.IsTooLarge, rm.Unprepared = true, true
		rm.UnreadyReason, rm.FilesReason = "it is too large for the pool's GPUs: gpupool models show says why", err.Error()
	}
}

// ExplainTooLarge returns a breakdown of the model's memory if it needs more than haveMiB on each device, and otherwise
// "". limitText describes haveMiB to the user.
func (rm *Model) ExplainTooLarge(dev Device, haveMiB int64, limitText string) string {
	m := rm.Scheduling.Memory
	weights := m.WeightsMiB / int64(max(m.Devices, 1))
	kv := m.UserKVMiB
	if kv == 0 {
		kv = rm.Sizing().LeastKVMiB()
	}
	neededMiB := weights + kv + cost.CUDAContextMiB
	if dev.SliceMiB == 0 || weights == 0 || neededMiB <= haveMiB { // A size of 0 is unknown.
		return ""
	}

	advice := rm.adviseOnFit(dev)
	switch {
	case neededMiB <= dev.SliceMiB: // Only the engine's memory flag is too low.
		advice = "raise that flag or leave it out"
	case neededMiB <= dev.TotalMiB: // It would fit a whole GPU.
		advice = "leave out --gpus, or give a larger size"
	}
	cache := ""
	if kv > 0 {
		cache = fmt.Sprintf(" + %s of KV cache for %d tokens", cost.GiB(kv), m.ContextTokens)
	}
	return fmt.Sprintf("each GPU needs %s of weights%s + %s for CUDA = %s, and %s: %s",
		cost.GiB(weights), cache, cost.GiB(cost.CUDAContextMiB), cost.GiB(neededMiB), limitText, advice)
}

// checkRaisedContext refuses a --context-length that is not expected to work, so that the running engine stays. The
// engine's own flag is refused only if it certainly cannot.
func (rm *Model) checkRaisedContext() error {
	asked, full, dev := rm.EngineKind.FixedContext(rm.Options), rm.Files.ContextTokens, rm.Device
	if !rm.EngineKind.RaisedContext(rm.Launching.Env, rm.Options) || full == 0 {
		return nil
	}
	longest := full
	if dev.SliceMiB > 0 && rm.Files.KV.Unknown == "" && !rm.HasNoGPU() {
		longest = cmp.Or(longestContext(rm.Sizing(), dev), full) // If none fits, the weights are the matter.
	}
	switch {
	case asked <= longest:
		return nil
	case longest == full:
		return work.Invalidf("model %s supports at most %d tokens of context, got %d: give --context-length %d", rm.Name, full, asked, full)
	}
	advice := fmt.Sprintf("the largest that fits is --context-length %d", longest)
	if tokens := rm.contextWithFP8(dev); tokens > longest {
		advice += fmt.Sprintf(", or %d with --fp8", tokens)
	}
	return work.Errorf(work.CodeImpossible, "model %s: a context of %d tokens does not fit %s: %s", rm.Name, asked, dev, advice)
}
