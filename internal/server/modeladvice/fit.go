package modeladvice

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// This file explains how a model fits the pool's GPUs. An awake model holds its
// weights and KV cache on the GPU. A sleeping one has its weights in host memory, and keeps only cost.AsleepOverheadMiB
// on the GPU. gpupool sizes the KV cache unless the engine's command has its own memory flag: UserGPUMemoryFraction is
// a fraction such as vLLM's --gpu-memory-utilization, and UserKVMiB a fixed cache size.

// fit reports how much memory a model needs, and which models can be awake on the same GPU.
func (a *Adviser) fit(rm *resolve.Model, all []*resolve.Model) *apitype.ModelFit {
	fit := &apitype.ModelFit{Engine: rm.Engine, CannotSleep: rm.Learned.CannotSleep}
	if rm.Base != "" { // It is a LoRA adapter.
		fit.Summary = fmt.Sprintf("It is loaded on demand into the engines of %s, and needs no GPU memory of its own.",
			rm.Base)
		if w := rm.Files.Adapter.Warning; w != "" {
			fit.Warnings = append(fit.Warnings, w)
		}
		return fit
	}

	if why := a.WhyNoNode(rm); why != "" {
		fit.Warnings = append(fit.Warnings, why)
	}
	fit.Warnings = slices.Concat(fit.Warnings, clientFlagWarnings(rm, all), kindWarnings(rm))
	if rm.IsTooLarge {
		fit.Summary = "It is not started: " + rm.FilesReason + "."
		return fit
	}
	if rm.Unprepared {
		fit.Summary = "Its command and size follow from its files, which are prepared in the background: gpupool models load waits for that."
		return fit
	}
	if rm.Source != "" && rm.SourcePath == "" { // Otherwise the spec that is shown has the whole command.
		fit.Command = rm.Launching.Command
		defer func() { fit.Summary += " Its command is: " + strings.Join(rm.Launching.Command, " ") }()
	}
	defer func() {
		fit.Summary = strings.Join(append([]string{fit.Summary}, a.Endpoint.DescribeSleep(rm.Name)...), " ")
		describeScopes(rm, fit)
	}()
	if rm.HasNoGPU() {
		fit.Summary = "It runs without a GPU, and waits for none. Give --gpus to change that."
		fit.Brief = fit.Summary
		return fit
	}

	fit.Warnings = slices.Concat(fit.Warnings, flagWarnings(rm, rm.Device, rm.Device.Size(rm.Scheduling.Memory)),
		a.coldStartWarnings(rm.Scheduling.Workers.Pool, all), a.pinWarnings(rm, all), a.restartWarnings(rm, all), unloadWarnings(rm, all))
	a.addSize(fit, rm, all)
	return fit
}

// addSize adds the memory that a model takes awake and asleep, and which models fit beside it.
func (a *Adviser) addSize(fit *apitype.ModelFit, rm *resolve.Model, all []*resolve.Model) {
	dev := a.likelyDevice(rm)
	size := dev.Size(rm.Scheduling.Memory)
	if dev.SliceMiB == 0 || // no suitable GPU is known
		size.AwakeMiB == 0 ||
		rm.Scheduling.Memory.BaseMiB() == 0 && rm.Scheduling.Memory.UserGPUMemoryFraction == 0 { // no file, measurement or flag gives its size
		fit.Brief = "Its size is not known yet. It is measured at its first start, for which only pinned models stay on its GPU."
		fit.Summary = fit.Brief + learnedText(rm.Learned)
		return
	}

	fit.AwakeMiB = size.AwakeMiB
	fit.KVMiB = cmp.Or(size.KVMiB, rm.Scheduling.Memory.UserKVMiB)
	fit.WeightsMiB = rm.Scheduling.Memory.WeightsMiB
	fit.Summary = fmt.Sprintf("Awake it takes %s of %s", cost.GiB(size.AwakeMiB), dev)
	if rm.Scheduling.Memory.Devices > 1 {
		fit.Summary = fmt.Sprintf("Awake it takes %s on each of %d GPUs (%s)",
			cost.GiB(size.AwakeMiB), rm.Scheduling.Memory.Devices, dev.Name)
	}
	if n := int64(rm.Scheduling.Memory.Devices); n > 1 && rm.EngineKind.SplitsLayers {
		fit.Summary = fmt.Sprintf("Awake it takes %s of %d GPUs (%s): on average %s of each", cost.GiB(n*size.AwakeMiB), n, dev.Name, cost.GiB(size.AwakeMiB))
	}
	fit.Summary += kvText(rm, fit.KVMiB, size.AwakeMiB) + "."
	fit.Brief = fit.Summary
	if rm.Scheduling.Memory.HasResizableKVCache() {
		fit.Summary += " That is on a crowded GPU: its KV cache also takes memory that no other model wants."
	}
	if rm.Scheduling.Memory.CanSleep {
		fit.AsleepMiB = asleepMiB(a.Endpoint.Ledgers(), rm)
		fit.HostMiB = size.HostMiB
		fit.Summary += fmt.Sprintf(" Asleep it keeps %s there and takes %s of host memory.", cost.GiB(fit.AsleepMiB), cost.GiB(size.HostMiB))
	}
	addColocation(rm, fit, dev, all)
	together := describeTogether(fit, dev, all) + describeRestarts(fit, all, a.Endpoint.Ledgers()) + describeSplitFamily(rm, all)
	fit.Summary += together
	fit.Brief += together

	// KV.Unknown names the part of the model's configuration for which the cache size cannot be computed.
	if why := rm.Files.KV.Unknown; why != "" && rm.Learned.MinKVMiB == 0 {
		fit.Summary += fmt.Sprintf(" The KV cache that it needs is unknown (its configuration has %s): its engine will say if this is too little.", why)
	}
	fit.Summary += learnedText(rm.Learned)
}

// kvText describes the KV cache's share of an awake engine's memory.
func kvText(rm *resolve.Model, kvMiB, awakeMiB int64) string {
	tokens := rm.Scheduling.Memory.Tokens(kvMiB)
	switch {
	case rm.Scheduling.Memory.EngineSizesKVCache(kvMiB):
		return ", within which its engine chooses the context"
	case tokens == 0 || kvMiB > awakeMiB: // The model has no KV cache, or part of it is in host memory.
		return ""
	case rm.Files.KV.Unknown != "" || rm.Learned.MinKVMiB > 0:
		return fmt.Sprintf(", including %s of KV cache", cost.GiB(kvMiB))
	case kvMiB >= rm.Scheduling.Memory.FullContextKVMiB(): // With sliding-window attention, one long request needs less cache than many short ones.
		tokens = max(tokens, rm.Scheduling.Memory.ContextTokens)
	}
	return fmt.Sprintf(", including %s of KV cache for %d tokens", cost.GiB(kvMiB), tokens)
}

// addColocation partitions the other models by whether they fit on one GPU together with this one.
// Those that do go into fit.Beside, and the rest into fit.NotBeside. fit.Family gets the models that differ from this
// one only in their weights.
func addColocation(rm *resolve.Model, fit *apitype.ModelFit, dev resolve.Device, all []*resolve.Model) {
	for _, other := range all {
		switch size := dev.Size(other.Scheduling.Memory).AwakeMiB; {
		case other == rm || other.Base != "": // Skip the model itself, and LoRA adapters.
		case (rm.Scheduling.CanRunOnWorkersOf(&other.Scheduling) || other.Scheduling.CanRunOnWorkersOf(&rm.Scheduling)) && // they can share a worker
			!slices.Contains(rm.Unloads, other.Name) &&
			size > 0 && size+fit.AwakeMiB <= cost.Usable(dev.SliceMiB):
			fit.Beside = append(fit.Beside, other.Name)
		default:
			fit.NotBeside = append(fit.NotBeside, other.Name)
		}
		if other != rm && rm.Scheduling.Family != "" && other.Scheduling.Family == rm.Scheduling.Family {
			fit.Family = append(fit.Family, other.Name)
		}
	}
	if n := cost.Usable(dev.SliceMiB) / fit.AwakeMiB; n > 1 {
		fit.Summary += fmt.Sprintf(" %d models of this size can be awake there together.", n)
	}
}

// describeTogether says so if a model and all those in fit.Beside can be awake at once.
func describeTogether(fit *apitype.ModelFit, dev resolve.Device, all []*resolve.Model) string {
	var totalMiB int64
	for _, other := range all {
		totalMiB += dev.Size(other.Scheduling.Memory).AwakeMiB
	}
	if len(fit.Beside) < 2 || len(fit.NotBeside) > 0 || totalMiB > cost.Usable(dev.SliceMiB) {
		return ""
	}
	return fmt.Sprintf(" All %d models can be awake together.", 1+len(fit.Beside))
}

// describeRestarts names the models in fit.Beside whose running engines have taken that room for their KV caches.
func describeRestarts(fit *apitype.ModelFit, all []*resolve.Model, ledgers []apitype.ModelGPU) string {
	const maxNamed = 3
	var sentences []string
	for _, other := range all {
		isInTheWay := func(l apitype.ModelGPU) bool {
			return slices.ContainsFunc(l.Engines, func(e apitype.ModelEngine) bool {
				return e.Model == other.Name && l.CapacityMiB > 0 && max(e.AwakeMiB, e.GPUMiB)+fit.AwakeMiB > l.CapacityMiB
			})
		}
		if len(sentences) == maxNamed || !slices.Contains(fit.Beside, other.Name) || !slices.ContainsFunc(ledgers, isInTheWay) {
			continue
		}
		when := "that happens when this model needs the memory"
		if other.Scheduling.Memory.CanSleep && !other.StaysAwake() {
			when = "until then they swap, and gpupool models restart " + other.Name + " does it now"
		}
		sentences = append(sentences, fmt.Sprintf(" For both to be awake on one GPU, %s must restart once with a smaller KV cache: %s.", other.Name, when))
	}
	return strings.Join(sentences, "")
}

// learnedText formats the learned figures for users, or returns "" if there are none.
func learnedText(l catalog.LearnedMemory) string {
	var parts []string
	for _, part := range []struct {
		mib    int64
		format string
	}{
		{l.MeasuredMiB, "it takes %s beside the KV cache that gpupool sets"}, {l.MinKVMiB, "it needs a KV cache of %s"},
		{l.MaxKVMiB, "it has room for a KV cache of at most %s"}, {l.OOMDeviceMiB, "%s of GPU memory is too little"},
	} {
		if part.mib > 0 {
			parts = append(parts, fmt.Sprintf(part.format, cost.GiB(part.mib)))
		}
	}
	if l.ContextLimit > 0 {
		parts = append(parts, fmt.Sprintf("its context is cut to %d tokens, for lack of GPU memory", l.ContextLimit))
	}
	if l.CannotSleep != "" {
		parts = append(parts, "it cannot sleep, and is drained and stopped instead, because "+l.CannotSleep)
	}
	if l.CannotRestOnDisk != "" {
		parts = append(parts, "its weights cannot rest on disk, so it is stopped when host memory is short, because "+l.CannotRestOnDisk)
	}
	if len(parts) == 0 {
		return ""
	}
	return " Learned from its engine: " + strings.Join(parts, "; ") + "."
}

// describeScopes adds what keeping its tenants apart costs a model.
func describeScopes(rm *resolve.Model, fit *apitype.ModelFit) {
	const remedy = " To avoid that, give each tenant a model of its own with --for, " +
		"or share the cache with --param cache_salt=shared or llama.cpp's --cache-ram."
	switch l := cachescope.ParseLaunch(rm.Launching.Launch); l.Separation {
	case cachescope.Marked:
		fit.Summary += " Several tenants call it, so each chat begins with its tenant's mark, which keeps their prompts apart " +
			"in the cache and can change an answer's wording." + remedy
	case cachescope.Steered:
		why := "Several tenants send it requests that cannot be marked, such as completions"
		if rm.Scopes.CannotMark(l.ID) {
			why = "Several tenants call it, and its chats cannot be marked"
		} else if !rm.Scopes.SeveralUnmarked {
			why = "Several tenants call it, and its chat template is not known until the next chat"
		}
		fit.Summary += " " + why + ". So each is kept to its own slots, and the cache in RAM is off." + remedy
	}
}
