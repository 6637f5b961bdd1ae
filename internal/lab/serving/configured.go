package serving

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// ModelFromSpec sizes a model from a validated spec as the server would, using its local files or else the Hugging Face
// Hub.
func ModelFromSpec(ctx context.Context, spec apitype.ModelSpec, g GPU) (m Model, err error) {
	size, _ := work.ParseGPUs(spec.GPUs) // It is zero if none is declared.
	in := sizing.Input{GPUs: size.GPUs, Parallel: spec.Parallel}
	in.Kind, _ = engine.Find(cmp.Or(spec.Engine, engine.Detect(spec.Command)))
	in.Options = in.Kind.Options(spec.Command, spec.Env)
	if spec.FP8 {
		in.Options.WeightBits = 8
	}

	source := in.Options.Source
	if source == "" {
		return m, errors.New("its size is unknown: expected a command of vLLM, SGLang or llama.cpp that names its weights, " +
			"such as [vllm, serve, Qwen/Qwen3-8B]")
	}
	if _, err := os.Stat(filepath.Join(spec.Dir, source)); err == nil {
		source = filepath.Join(spec.Dir, source)
	}
	if in.Files, err = modelfile.ReadLocalOrRemote(ctx, source, in.Options.Revision, append(os.Environ(), spec.Env...)); err != nil {
		return m, err
	}

	m = definitionOf(in).model(in, g)
	m.MaxReplicas = spec.Copies
	m.Pinned = spec.Pinned
	m.ContextTokens = cmp.Or(max(in.Options.ContextTokens, 0), in.Files.ContextTokens)
	m.slots = cmp.Or(spec.Parallel, m.MaxBatch)
	m.ttft, m.itl, _ = spec.Objectives()
	m.timeouts, _ = spec.Timeouts()
	if spec.GPUs != "" {
		// Milli is a fractional request in thousandths of a GPU. Any other declared size has a share of 1.
		m.Memory.DeclaredShare = cmp.Or(float64(size.Milli)/1000, 1)
		m.Memory.DeclaredLimitMiB = size.GPUMemMiB
	}
	if in.Kind.QuickStart { // The engine compiles nothing, so a start takes little more than reading the weights.
		m.times = new(m.Memory.ExpectedTimes())
		m.times.Start = m.times.Reload + time.Second
	}
	return m, nil
}

// definitionOf estimates the compute and memory traffic of a decode step from a model's files. Its constants are ratios
// taken from the models in catalogue.json.
func definitionOf(in sizing.Input) Definition {
	const (
		headSize      = 128
		expertsFactor = 3 // An MoE step also reads the shared layers, and its kernels are less efficient.
	)
	f := in.Files
	bits := in.Options.WeightBits // 0 unless the options quantise the weights

	// GiB is the size of all weights, and ReadGiB the part that is read for each token. A dense model reads them all.
	// An MoE model with 8 of 128 experts active counts as reading 3 × 8/128, or 19 %.
	d := Definition{GiB: float64(in.Estimate(0).WeightsMiB) / 1024, AttentionWidth: float64(f.Layers * f.Heads * headSize)}
	d.ReadGiB = d.GiB
	if f.ActiveExperts > 0 {
		d.ReadGiB *= min(expertsFactor*float64(f.ActiveExperts)/float64(f.Experts), 1)
	}

	// Convert the GiB read per token to billions of active parameters, which determine the cost of a prefill. The
	// ratios are for weights of 16 bits, 8 bits and fewer.
	billionsPerGiB := 0.535
	if f.EightBit || bits == 8 {
		billionsPerGiB = 0.72
	} else if f.Quantized || in.Kind.GGUF || bits > 0 && bits < 8 {
		billionsPerGiB = 1.44
	}
	d.Billions = d.ReadGiB * billionsPerGiB
	return d
}
