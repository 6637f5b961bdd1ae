package serving

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// This file checks whether a model fits the pool's GPUs, and explains the result to the user. An awake model holds its
// weights and KV cache on the GPU. A sleeping one has its weights in host memory, and keeps only cost.AsleepOverheadMiB
// on the GPU. gpupool sizes the KV cache unless the engine's command has its own memory flag: UserGPUMemoryFraction is
// a fraction such as vLLM's --gpu-memory-utilization, and UserKVMiB a fixed cache size.

// device is a kind of GPU or GPU slice that a model's workers can be allocated. It is zero if none is known.
type device struct {
	name               string
	totalMiB, sliceMiB int64 // memory of the whole GPU, and of the worker's part of it
}

// devices lists the devices that a worker class (a pool, image and GPU request) can be allocated, smallest first.
func (o *Options) devices(c endpoint.Class) (all []device) {
	c.Request.Hosts = o.selectedHosts(c.Request)
	for _, m := range o.Loop.WorkingModels(c.Pool, c.Request) {
		all = append(all, device{m.Key, m.MemoryMiB, sliceMemoryMiB(m, c.Request)})
	}
	slices.SortFunc(all, func(a, b device) int { return cmp.Or(cmp.Compare(a.sliceMiB, b.sliceMiB), cmp.Compare(a.name, b.name)) })
	return all
}

func largest(all []device) device {
	if len(all) == 0 {
		return device{}
	}
	return all[len(all)-1]
}

// chooseGPUs estimates the model's memory, and excludes the kinds of GPUs that are too small for it. Among the others
// the pool prefers the smallest. The largest is never excluded, because the estimate may be wrong.
func (rm *resolvedModel) chooseGPUs(all []device) {
	biggest := largest(all)
	rm.Memory = rm.estimate(biggest)
	rm.largestDevice = biggest
	var fitting []string
	for _, dev := range all {
		m := rm.estimate(dev)
		m.MeasuredMiB = 0 // Ignore measurements, so that they never exclude a GPU that the engine has run on.
		// An engine that gpupool cannot size may use small GPUs until it has run out of memory on one.
		provedTooSmall := dev.sliceMiB <= rm.learnedMemory.OOMDeviceMiB
		mayFit := !m.CanSetKVSize || (m.WeightsMiB > 0 && m.Fits(dev.sliceMiB))
		if dev.sliceMiB == biggest.sliceMiB || (mayFit && !provedTooSmall) {
			fitting = append(fitting, dev.name)
		}
	}
	if len(fitting) < len(all) {
		rm.Class.Request.Models = fitting
	}
	rm.GPUKinds = fitting
}

// sliceMemoryMiB returns the memory that a request gets on one GPU of model m.
func sliceMemoryMiB(m gpu.Model, r work.Request) int64 {
	if !r.IsFractional() {
		return m.MemoryMiB
	}
	switch fits := r.FractionalFits(m); {
	case len(fits) == 0:
		return 0
	case fits[0].Profile < 0: // a share of the GPU, not a MIG instance
		return fits[0].Share.MemMiB
	default:
		return m.Profiles[fits[0].Profile].MemoryMiB
	}
}

func (d device) size(m cost.Model) cost.Footprint { return m.Size(d.totalMiB, cost.Usable(d.sliceMiB)) }

func (d device) String() string {
	if d.sliceMiB < d.totalMiB {
		return fmt.Sprintf("a slice of %s of one %s", gib(d.sliceMiB), d.name)
	}
	return fmt.Sprintf("one %s with %s", d.name, gib(d.totalMiB))
}

func gib(mib int64) string { return fmt.Sprintf("%.1f GiB", float64(mib)/1024) }

// checkFit refuses a model whose files cannot be read, or that certainly cannot fit.
func (rs *resolver) checkFit(rm *resolvedModel) error {
	if err := rm.files.fatalErr(); err != nil {
		return invalidModel(rm.Name, err)
	}
	if rm.Base != "" { // A LoRA adapter runs in the engines of its base model.
		return nil
	}
	if r := rm.Class.Request; rm.options.Devices > max(r.GPUs, 1) {
		return work.Invalidf("model %s is split over %d GPUs by its command, and --gpus gives it %s: leave out --gpus",
			rm.Name, rm.options.Devices, r)
	}
	if o := rm.options; o.TensorParallel > 0 && rm.files.Heads%o.TensorParallel != 0 && !o.EstimateUnreliable {
		return work.Invalidf("model %s has %d attention heads, which cannot be split over %d GPUs: give a tensor-parallel size that divides them",
			rm.Name, rm.files.Heads, o.TensorParallel)
	}

	if err := rm.checkRaisedContext(); err != nil {
		return err
	}
	return rs.neverFits(rm)
}

// explainTooLarge returns a breakdown of the model's memory if it needs more than haveMiB on each device, and otherwise
// "". limitText describes haveMiB to the user.
func (rm *resolvedModel) explainTooLarge(dev device, haveMiB int64, limitText string) string {
	m := rm.Memory
	weights := m.WeightsMiB / int64(max(m.Devices, 1))
	kv := m.UserKVMiB
	if kv == 0 {
		kv = rm.sizing().LeastKVMiB()
	}
	neededMiB := weights + kv + cost.CUDAContextMiB
	if dev.sliceMiB == 0 || weights == 0 || neededMiB <= haveMiB { // A size of 0 is unknown.
		return ""
	}

	advice := rm.adviseOnFit(dev)
	switch {
	case neededMiB <= dev.sliceMiB: // Only the engine's memory flag is too low.
		advice = "raise that flag or leave it out"
	case neededMiB <= dev.totalMiB: // It would fit a whole GPU.
		advice = "leave out --gpus, or give a larger size"
	}
	cache := ""
	if kv > 0 {
		cache = fmt.Sprintf(" + %s of KV cache for %d tokens", gib(kv), m.ContextTokens)
	}
	return fmt.Sprintf("each GPU needs %s of weights%s + %s for CUDA = %s, and %s: %s",
		gib(weights), cache, gib(cost.CUDAContextMiB), gib(neededMiB), limitText, advice)
}

// fit reports how much memory a model needs, and which models can be awake on the same GPU.
func (s *Serving) fit(rm *resolvedModel, all []*resolvedModel) *apitype.ModelFit {
	fit := &apitype.ModelFit{Engine: rm.Engine, CannotSleep: rm.learnedMemory.CannotSleep}
	if rm.Base != "" { // It is a LoRA adapter.
		fit.Summary = fmt.Sprintf("It is loaded on demand into the engines of %s, and needs no GPU memory of its own.",
			rm.Base)
		if w := rm.files.Adapter.Warning; w != "" {
			fit.Warnings = append(fit.Warnings, w)
		}
		return fit
	}

	if why := s.whyNoNode(&rm.Model); why != "" {
		fit.Warnings = append(fit.Warnings, why)
	}
	fit.Warnings = slices.Concat(fit.Warnings, rm.clientFlagWarnings(all), rm.poolingWarnings(), rm.templateWarnings())
	if rm.isTooLarge {
		fit.Summary = "It is not started: " + rm.FilesReason + "."
		return fit
	}
	if rm.Unprepared {
		fit.Summary = "Its command and size follow from its files, which are prepared in the background: gpupool models load waits for that."
		return fit
	}
	if rm.Source != "" && rm.SourcePath == "" { // Otherwise the spec that is shown has the whole command.
		fit.Command = rm.Command
		defer func() { fit.Summary += " Its command is: " + strings.Join(rm.Command, " ") }()
	}
	defer func() {
		fit.Summary = strings.Join(append([]string{fit.Summary}, s.endpoint.DescribeSleep(rm.Name)...), " ")
		rm.describeScopes(fit)
	}()
	if rm.hasNoGPU() {
		fit.Summary = "It runs without a GPU, and waits for none. Give --gpus to change that."
		fit.Brief = fit.Summary
		return fit
	}

	fit.Warnings = slices.Concat(fit.Warnings, rm.warnings(rm.largestDevice, rm.largestDevice.size(rm.Memory)),
		s.coldStartWarnings(rm.Class.Pool, all), s.pinWarnings(rm, all), s.restartWarnings(rm, all), rm.unloadWarnings(all))
	s.addSize(fit, rm, all)
	return fit
}

// addSize adds the memory that a model takes awake and asleep, and which models fit beside it.
func (s *Serving) addSize(fit *apitype.ModelFit, rm *resolvedModel, all []*resolvedModel) {
	dev := cmp.Or(s.devices(rm.Class)...) // The first is the smallest, which the pool prefers.
	if rm.spread.Count > 0 {
		dev = rm.largestDevice
	}
	size := dev.size(rm.Memory)
	if dev.sliceMiB == 0 || // no suitable GPU is known
		size.AwakeMiB == 0 ||
		rm.Memory.BaseMiB() == 0 && rm.Memory.UserGPUMemoryFraction == 0 { // no file, measurement or flag gives its size
		fit.Brief = "Its size is not known yet. It is measured at its first start, for which only pinned models stay on its GPU."
		fit.Summary = fit.Brief + learnedText(rm.learnedMemory)
		return
	}

	fit.AwakeMiB = size.AwakeMiB
	fit.KVMiB = cmp.Or(size.KVMiB, rm.Memory.UserKVMiB)
	fit.WeightsMiB = rm.Memory.WeightsMiB
	fit.Summary = fmt.Sprintf("Awake it takes %s of %s", gib(size.AwakeMiB), dev)
	if rm.Memory.Devices > 1 {
		fit.Summary = fmt.Sprintf("Awake it takes %s on each of %d GPUs (%s)",
			gib(size.AwakeMiB), rm.Memory.Devices, dev.name)
	}
	if n := int64(rm.Memory.Devices); n > 1 && rm.kind.SplitsLayers {
		fit.Summary = fmt.Sprintf("Awake it takes %s of %d GPUs (%s): on average %s of each", gib(n*size.AwakeMiB), n, dev.name, gib(size.AwakeMiB))
	}
	fit.Summary += rm.kvText(fit.KVMiB, size.AwakeMiB) + "."
	fit.Brief = fit.Summary
	if rm.Memory.HasResizableKVCache() {
		fit.Summary += " That is on a crowded GPU: its KV cache also takes memory that no other model wants."
	}
	if rm.Memory.CanSleep {
		fit.AsleepMiB = asleepMiB(s.endpoint.Ledgers(), rm)
		fit.HostMiB = size.HostMiB
		fit.Summary += fmt.Sprintf(" Asleep it keeps %s there and takes %s of host memory.", gib(fit.AsleepMiB), gib(size.HostMiB))
	}
	rm.addColocation(fit, dev, all)
	together := describeTogether(fit, dev, all) + describeRestarts(fit, all, s.endpoint.Ledgers()) + rm.describeSplitFamily(all)
	fit.Summary += together
	fit.Brief += together

	// KV.Unknown names the part of the model's configuration for which the cache size cannot be computed.
	if why := rm.files.KV.Unknown; why != "" && rm.learnedMemory.MinKVMiB == 0 {
		fit.Summary += fmt.Sprintf(" The KV cache that it needs is unknown (its configuration has %s): its engine will say if this is too little.", why)
	}
	fit.Summary += learnedText(rm.learnedMemory)
}

// kvText describes the KV cache's share of an awake engine's memory.
func (rm *resolvedModel) kvText(kvMiB, awakeMiB int64) string {
	tokens := rm.Memory.Tokens(kvMiB)
	switch {
	case rm.Memory.EngineSizesKVCache(kvMiB):
		return ", within which its engine chooses the context"
	case tokens == 0 || kvMiB > awakeMiB: // The model has no KV cache, or part of it is in host memory.
		return ""
	case rm.files.KV.Unknown != "" || rm.learnedMemory.MinKVMiB > 0:
		return fmt.Sprintf(", including %s of KV cache", gib(kvMiB))
	case kvMiB >= rm.Memory.FullContextKVMiB(): // With sliding-window attention, one long request needs less cache than many short ones.
		tokens = max(tokens, rm.Memory.ContextTokens)
	}
	return fmt.Sprintf(", including %s of KV cache for %d tokens", gib(kvMiB), tokens)
}

// addColocation partitions the other models by whether they fit on one GPU together with this one.
// Those that do go into fit.Beside, and the rest into fit.NotBeside. fit.Family gets the models that differ from this
// one only in their weights.
func (rm *resolvedModel) addColocation(fit *apitype.ModelFit, dev device, all []*resolvedModel) {
	for _, other := range all {
		switch size := dev.size(other.Memory).AwakeMiB; {
		case other == rm || other.Base != "": // Skip the model itself, and LoRA adapters.
		case (rm.CanRunOnWorkersOf(&other.Model) || other.CanRunOnWorkersOf(&rm.Model)) && // they can share a worker
			!slices.Contains(rm.Unloads, other.Name) &&
			size > 0 && size+fit.AwakeMiB <= cost.Usable(dev.sliceMiB):
			fit.Beside = append(fit.Beside, other.Name)
		default:
			fit.NotBeside = append(fit.NotBeside, other.Name)
		}
		if other != rm && rm.Family != "" && other.Family == rm.Family {
			fit.Family = append(fit.Family, other.Name)
		}
	}
	if n := cost.Usable(dev.sliceMiB) / fit.AwakeMiB; n > 1 {
		fit.Summary += fmt.Sprintf(" %d models of this size can be awake there together.", n)
	}
}

// warnings lists likely problems caused by the user's engine flags.
func (rm *resolvedModel) warnings(dev device, size cost.Footprint) (all []string) {
	m, usable := rm.Memory, cost.Usable(dev.sliceMiB)
	if rm.files.fatalErr() != nil || rm.UnreadyReason != "" {
		all = append(all, rm.files.err.Error())
	}
	if rm.kind.SplitsLayers {
		return append(all, rm.spreadWarnings()...)
	}
	if why := rm.explainTooLarge(dev, dev.sliceMiB, "the most it can get is "+dev.String()); why != "" {
		all = append(all, "by its files it does not fit: "+why)
	} else if have := int64(m.UserGPUMemoryFraction * float64(dev.sliceMiB)); have > 0 && m.UserKVMiB == 0 {
		if why := rm.explainTooLarge(dev, have, fmt.Sprintf("its memory flag (%g) allows %s", m.UserGPUMemoryFraction, gib(have))); why != "" {
			all = append(all, "it will not start: "+why)
		}
	}

	if limit := rm.learnedMemory.ContextLimit; limit > 0 {
		all = append(all, fmt.Sprintf("its context is cut to %d tokens, because the KV cache that its engine asked for does not fit. "+
			"After you have freed or added GPU memory, run gpupool models restart %s", limit, rm.Name))
	} else if o, full := rm.options, rm.files.ContextTokens; o.ContextTokens < full && rm.kind.ChoseContext(rm.Env, o) {
		cut := fmt.Sprintf("its context is cut to %d of the %d tokens that it supports", o.ContextTokens, full)
		if o.AutoContext {
			cut = fmt.Sprintf("its engine may cut its context below the %d tokens that it supports", full)
		}
		all = append(all, fmt.Sprintf("%s, for lack of GPU memory. For more, %s", cut, rm.adviseOnContext(dev)))
	}
	if rm.options.KVMiB > 0 && m.UserKVMiB < rm.sizing().LeastKVMiB() {
		all = append(all, fmt.Sprintf("it will not start: its command gives it %s of KV cache, and one request of %d tokens needs %s",
			gib(m.UserKVMiB), m.ContextTokens, gib(m.FullContextKVMiB())))
	}
	if why := rm.whyNoRoomFor(rm.options.FastLoader, size); why != "" {
		all = append(all, why+": it may run out of memory, or make a neighbour do so. Give it a larger cache, or use the default loader")
	}

	taken := max(size.AwakeMiB, int64(m.UserGPUMemoryFraction*float64(dev.sliceMiB)))
	hasMemoryFlag := m.UserGPUMemoryFraction > 0 || m.UserKVMiB > 0
	if hasMemoryFlag && usable > 0 && taken > usable*3/4 {
		sleepers := max(usable-taken, 0) / cost.AsleepOverheadMiB
		all = append(all, fmt.Sprintf("its own memory flag takes %s of %s, which leaves room for %d sleeping models; "+
			"others on its GPU are stopped and start cold. Leave the flag out to let gpupool size it",
			gib(taken), gib(dev.sliceMiB), sleepers))
	}

	if !rm.kind.IsKnown() {
		all = append(all, engine.Unsupported(rm.Command, rm.Dir)...)
	}
	// The engine was not recognized, but its command mentions one, as in sh -c "vllm serve ...".
	if name := engine.ImageKind(strings.Join(rm.Command, " ")); !rm.kind.IsKnown() && name != "" && rm.stored.Engine == "" {
		all = append(all, "as engine \"command\" it cannot be sized or put to sleep: give models set the engine's command itself, "+
			"or its docker run line, with --engine "+name+" if the image's entry point passes options on to that")
	}
	return all
}
