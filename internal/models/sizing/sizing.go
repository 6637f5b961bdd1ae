// Package sizing estimates a model's GPU memory from its files and its engine's options. Measurements of running
// engines later correct the estimate. The computation is linear in the number of layer types.
package sizing

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// Input is what is known of a model before it has run.
type Input struct {
	Kind     engine.Kind
	Options  engine.Options
	Files    modelfile.Info // the zero value if they cannot be read
	GPUs     int            // number of GPUs to split it over, unless Options.Devices is set
	Parallel int            // concurrent requests to size the KV cache for
}

// Lengths of contexts, in tokens.
const (
	minUsefulContext = 8 << 10  // gpupool shortens no context further
	minSharedContext = 32 << 10 // llama.cpp's minimum on a crowded GPU, if the model supports as much
	unknownContext   = 16 << 10 // assumed when the KV cache layout is unknown; the engine reports if it needs more
)

// Estimate sizes the model for GPUs or slices of deviceMiB. 0 stands for a large GPU.
//
// In the result, ContextTokens is the context length that the KV cache must hold, and ContextBytes is its size. The
// fields that begin with User repeat the user's own engine flags.
func (in Input) Estimate(deviceMiB int64) cost.Model {
	o := in.Options
	if o.FullContext {
		o.KVTokens = in.Files.ContextTokens
	}
	kv := in.Files.KV
	m := cost.Model{
		CanSetKVSize:          in.Kind.CanSetKVSize,
		Python:                in.Kind.Python,
		CanSleep:              in.Kind.CanSleep,
		CanRestOnDisk:         o.CanRestOnDisk,
		Parallel:              in.Parallel,
		Devices:               cmp.Or(o.Devices, in.GPUs),
		UserGPUMemoryFraction: o.GPUMemoryFraction,
		UserKVMiB:             o.KVMiB,
		SplitsLayers:          in.Kind.SplitsLayers,
		FitMarginMiB:          o.FitMarginMiB,
		LoaderGPUMiB:          o.FastLoader.GPUMiB(in.Files),
		LoaderHostMiB:         o.FastLoader.HostMiB,
	}

	// These two concern KV cache that is offloaded to host memory. weightsMiB accounts for offloaded weights.
	m.CanOffloadKV = o.CanOffloadKV
	m.UserOffloadMiB = o.HostKVMiB

	if in.Files.WeightsMiB > 0 {
		m.WeightsMiB = in.weightsMiB()
		_, m.HostWeightsMiB = in.Kind.PlaceTables(o, in.Files.Tables)
		if m.SplitsLayers && !o.MovesTensors { // llama.cpp keeps the input embeddings on the CPU.
			m.ResidentMiB = max(m.WeightsMiB-in.Files.EmbeddingsMiB, 0)
		}
		m.NoKV = kv.None()
		m.StateKiB = kv.StateBlockBytes() >> 10 / int64(max(o.TensorParallel, 1))
		m.MinKVMiB = m.StateKiB * int64(o.CacheBlocks) >> 10
		m.KVBytesPerToken = in.kvBytes(in.kvSetup(deviceMiB), cost.TypicalRequestTokens) / cost.TypicalRequestTokens
		m.ContextTokens = cmp.Or(o.ContextTokens, in.Files.ContextTokens)
	}
	in.sizeContext(&m, o.KVTokens, deviceMiB)

	if in.Kind.MustFitGPU && !o.EstimateUnreliable && m.WeightsMiB > 0 {
		m.LeastMiB = m.WeightsMiB/int64(max(m.Devices, 1)) + cmp.Or(m.UserKVMiB, in.LeastKVMiB()) + cost.CUDAContextMiB
	}
	m.AutoContext = (o.AutoContext || in.Kind.SharedContext) && m.UserKVMiB == 0
	if in.Kind.SharedContext { // Assume 1 GiB for CUDA, plus buffers that grow with the batch and the context length.
		m.OverheadMiB = 1024 + int64(o.BatchTokens/4+min(cmp.Or(o.KVTokens, in.Files.ContextTokens)/128, 2048))
		m.FailsWhenKVFull = !o.SplitContext // A full cache fails all running requests, unless each has its own part.
	}
	return m
}

// sizeContext sets the context that the KV cache of m must hold. kvTokens is 0 unless the command fixes that cache's size.
func (in Input) sizeContext(m *cost.Model, kvTokens int, deviceMiB int64) {
	setup := in.kvSetup(deviceMiB)
	switch {
	case kvTokens > 0 && m.UserKVMiB == 0:
		m.ContextTokens, m.ContextBytes = kvTokens, in.kvBytes(setup, kvTokens)
		m.UserKVMiB = max(m.FullContextKVMiB(), 1)
	case in.Kind.SharedContext: // llama.cpp: a cache beyond one full context per request is useless.
		// Take the cost of one more token at a length beyond any sliding window.
		perToken := in.kvBytes(setup, 1<<20+1) - in.kvBytes(setup, 1<<20)
		m.KVBytesPerToken = cmp.Or(perToken, m.KVBytesPerToken)
		// Sliding windows and recurrent states have a fixed size, so count them with the weights.
		m.WeightsMiB += max(in.kvBytes(setup, m.ContextTokens)-m.KVBytesPerToken*int64(m.ContextTokens), 0) >> 20
		m.MaxTokens = m.ContextTokens * max(in.Parallel, 1)
		m.ContextTokens = min(m.ContextTokens, minSharedContext)
	case in.Files.KV.Unknown != "": // Unknown names a feature of the model whose KV cache cannot be sized.
		m.ContextTokens = min(m.ContextTokens, unknownContext)
	default:
		m.ContextBytes = in.kvBytes(setup, m.ContextTokens)
		// AutoContext means that the engine shortens its context until it fits.
		for in.Options.AutoContext && deviceMiB > 0 && !m.Fits(deviceMiB) && m.ContextTokens > minUsefulContext {
			m.ContextTokens = max(m.ContextTokens/2, minUsefulContext)
			m.ContextBytes = in.kvBytes(setup, m.ContextTokens)
		}
	}
}

// LeastKVMiB is a lower bound on the KV cache per GPU that the engine needs to start, or 0 if there is none.
func (in Input) LeastKVMiB() int64 {
	o := in.Options
	if in.Files.KV.Unknown != "" || o.AutoContext || !in.Kind.MustFitGPU {
		return 0
	}
	least := in.kvBytes(modelfile.KVSetup{Bits: in.kvBits(), TensorParallel: o.TensorParallel},
		cmp.Or(o.ContextTokens, in.Files.ContextTokens))
	return least / int64(max(cmp.Or(o.Devices, in.GPUs), 1)) >> 20
}

func (in Input) kvSetup(deviceMiB int64) (s modelfile.KVSetup) {
	o := in.Options
	if in.Kind.KVSetup != nil {
		s = in.Kind.KVSetup(o, deviceMiB)
	}
	s.Bits = in.kvBits()
	s.TensorParallel = o.TensorParallel
	s.FullWindows = s.FullWindows || o.FullWindows
	return s
}

// kvBits is the size of an element of the KV cache, or 0 for the usual 16 bits.
func (in Input) kvBits() float64 {
	if in.Options.KVBits == 0 && in.Files.FP8Cache {
		return 8
	}
	return in.Options.KVBits
}

// kvBytes is summed over all GPUs. Each data-parallel replica must hold a whole request.
func (in Input) kvBytes(s modelfile.KVSetup, tokens int) int64 {
	return int64(float64(in.Files.KV.Bytes(s, tokens)) * float64(max(in.Options.DataParallel, 1)) * in.gpuLayerShare())
}

// gpuLayerShare is the share of the layers that llama.cpp keeps on the GPU.
func (in Input) gpuLayerShare() float64 {
	if in.Options.GPULayers == nil {
		return 1
	}
	onCPU := max(in.Files.Layers-*in.Options.GPULayers, 0)
	return 1 - min(float64(onCPU)/float64(max(in.Files.Layers, 1)), 1)
}

// weightsMiB is what the weights take on all GPUs together.
func (in Input) weightsMiB() int64 {
	o, f := in.Options, in.Files
	tablesMiB, _ := in.Kind.PlaceTables(o, f.Tables)
	f.WeightsMiB -= tablesMiB
	f.EmbeddingsMiB -= tablesMiB
	total, experts := float64(f.WeightsMiB), float64(f.ExpertsMiB)
	switch scale := o.WeightBits / 16; { // Unquantized files count as 16-bit. WeightBits is 0 without a conversion.
	case scale > 1 && !f.Quantized: // The engine widens all weights, as to float32.
		total, experts = total*scale, experts*scale
	case scale > 0 && !f.Quantized: // The engine quantizes on load, but embeddings keep their 16 bits.
		total = (total-float64(f.EmbeddingsMiB))*scale + float64(f.EmbeddingsMiB)
		experts *= scale
	}

	// Leave out the mixture-of-experts layers that stay on the CPU.
	total -= experts * min(float64(o.CPUExpertLayers)/float64(max(f.Layers, 1)), 1)

	// Each data-parallel replica has a copy of the weights, except for experts that the engine splits among them.
	if !in.Kind.SplitsExperts {
		experts = 0
	}
	total = (total-experts)*float64(max(o.DataParallel, 1)) + experts
	return max(int64(total*in.gpuLayerShare())-o.WeightsOffloadMiB*int64(max(o.Devices, 1)), 1)
}
