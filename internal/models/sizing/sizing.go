// Package sizing makes the first guess of a model's memory, from its files and its engine's options. What
// its engines show later corrects the guess. Its cost grows with nothing but the kinds of layers.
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
	GPUs     int            // that it is split over, unless its options say
	Parallel int
}

// Lengths of contexts, in tokens.
const (
	usefulContext  = 8 << 10  // gpupool shortens no context further
	sharedContext  = 32 << 10 // the least that llama.cpp gets of a longer context, on a crowded GPU
	unknownContext = 16 << 10 // of a model whose KV cache is unknown; the engine says if it needs more
)

// Estimate sizes the model for GPUs or slices of deviceMiB. 0 stands for a large GPU.
func (in Input) Estimate(deviceMiB int64) cost.Model {
	o := in.Options
	kv := in.Files.KV
	setup := in.kvSetup(deviceMiB)
	m := cost.Model{Sizable: in.Kind.Sizable, Sleeps: in.Kind.CanSleep, Parallel: in.Parallel, Devices: cmp.Or(o.Devices, in.GPUs), UserShare: o.Share, UserKVMiB: o.KVMiB}
	m.Offloads, m.UserOffloadMiB = o.CanOffloadKV, o.HostKVMiB
	if in.Files.WeightsMiB > 0 {
		m.WeightsMiB, m.NoKV = in.weightsMiB(), kv.None()
		m.KVBytesPerToken = in.kvBytes(setup, cost.RequestTokens) / cost.RequestTokens
		m.ContextTokens = cmp.Or(o.ContextTokens, in.Files.ContextTokens)
	}
	switch {
	case o.KVTokens > 0 && m.UserKVMiB == 0:
		m.ContextTokens, m.ContextBytes = o.KVTokens, in.kvBytes(setup, o.KVTokens)
		m.UserKVMiB = max(m.ContextMiB(), 1)
	case in.Kind.SharedContext: // It gains nothing from more than the contexts of its requests.
		perToken := in.kvBytes(setup, 1<<20+1) - in.kvBytes(setup, 1<<20)
		m.KVBytesPerToken = cmp.Or(perToken, m.KVBytesPerToken)
		m.WeightsMiB += max(in.kvBytes(setup, m.ContextTokens)-m.KVBytesPerToken*int64(m.ContextTokens), 0) >> 20 // Windows and states do not grow.
		m.MaxTokens = m.ContextTokens * max(in.Parallel, 1)
		m.ContextTokens = min(m.ContextTokens, sharedContext)
	case kv.Unknown != "":
		m.ContextTokens = min(m.ContextTokens, unknownContext)
	default:
		m.ContextBytes = in.kvBytes(setup, m.ContextTokens)
		for o.AutoContext && deviceMiB > 0 && !m.Fits(deviceMiB) && m.ContextTokens > usefulContext {
			m.ContextTokens = max(m.ContextTokens/2, usefulContext)
			m.ContextBytes = in.kvBytes(setup, m.ContextTokens)
		}
	}
	m.AutoContext = (o.AutoContext || in.Kind.SharedContext) && m.UserKVMiB == 0
	if in.Kind.SharedContext { // An assumption: a CUDA context, and buffers that grow with the batch and the context.
		m.OverheadMiB = 1024 + int64(o.BatchTokens/4+min(cmp.Or(o.KVTokens, in.Files.ContextTokens)/128, 2048))
		m.Overflows = !o.SplitContext
	}
	return m
}

// LeastKVMiB is a KV cache on each GPU without which the engine certainly does not start, or 0.
func (in Input) LeastKVMiB() int64 {
	o := in.Options
	if in.Files.KV.Unknown != "" || o.AutoContext || !in.Kind.CanSleep {
		return 0
	}
	least := in.kvBytes(modelfile.KVSetup{Bits: o.KVBits, TensorParallel: o.Tensor}, cmp.Or(o.ContextTokens, in.Files.ContextTokens))
	return least / int64(max(cmp.Or(o.Devices, in.GPUs), 1)) >> 20
}

func (in Input) kvSetup(deviceMiB int64) (s modelfile.KVSetup) {
	o := in.Options
	if in.Kind.KVSetup != nil {
		s = in.Kind.KVSetup(o, deviceMiB)
	}
	s.Bits = o.KVBits
	s.TensorParallel = o.Tensor
	s.FullWindows = s.FullWindows || o.FullWindows
	return s
}

// kvBytes is summed over all GPUs. Each data-parallel replica must hold a whole request.
func (in Input) kvBytes(s modelfile.KVSetup, tokens int) int64 {
	return int64(float64(in.Files.KV.Bytes(s, tokens)) * float64(max(in.Options.Replicas, 1)) * in.onGPU())
}

// onGPU is the share of the layers that llama.cpp keeps on the GPU.
func (in Input) onGPU() float64 {
	if in.Options.GPULayers == nil {
		return 1
	}
	onCPU := max(in.Files.Layers-*in.Options.GPULayers, 0)
	return 1 - min(float64(onCPU)/float64(max(in.Files.Layers, 1)), 1)
}

// weightsMiB is what the weights take on all GPUs together.
func (in Input) weightsMiB() int64 {
	o, f := in.Options, in.Files
	all, experts := float64(f.WeightsMiB), float64(f.ExpertsMiB)
	switch scale := o.WeightBits / 16; {
	case scale > 1 && !f.Quantized:
		all, experts = all*scale, experts*scale
	case scale > 0 && !f.Quantized: // Embeddings keep their 16 bits.
		all = (all-float64(f.EmbeddingsMiB))*scale + float64(f.EmbeddingsMiB)
		experts = experts * scale
	}
	all -= experts * min(float64(o.CPUExpertLayers)/float64(max(f.Layers, 1)), 1)
	if !in.Kind.SplitsExperts {
		experts = 0
	}
	all = (all-experts)*float64(max(o.Replicas, 1)) + experts
	return max(int64(all*in.onGPU())-o.OffloadMiB*int64(max(o.Devices, 1)), 1)
}
