package serving

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/prepare"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/shorten"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// Measured is what a running server knows of a model. Engine is the zero value if the model has none.
type Measured struct {
	Fit    apitype.ModelFit
	Engine apitype.ModelEngine
}

// ModelFromSpec sizes a model from a validated spec as the server would, using its local files or else the Hugging Face
// Hub. It also returns the weights that llama.cpp keeps in host memory.
func ModelFromSpec(ctx context.Context, spec apitype.ModelSpec, c ClusterConfig, known Measured) (m Model, cpuMiB int64, err error) {
	files, err := readFiles(ctx, spec, known.Fit)
	if err != nil {
		return m, 0, err
	}
	return modelFromFiles(spec, files, c, known)
}

func modelFromFiles(spec apitype.ModelSpec, files modelfile.Info, c ClusterConfig, known Measured) (m Model, cpuMiB int64, err error) {
	g := c.GPU
	if spec.Source != "" {
		job := prepare.Job{Spec: spec, GPUMiB: g.MiB, HostGPUs: c.hostGPUs()}
		job.UseImage() // Any engine counts as installed.
		if err := job.SetCommand(files); err != nil {
			return m, 0, err
		}
		spec = job.Spec
		spec.Source, spec.SourcePath = "", "" // Its command now stands for them.
	}
	rm, err := g.resolve(spec, files)
	if err != nil {
		return m, 0, errors.New(strings.TrimPrefix(err.Error(), "model "+spec.Name+": ")) // The caller names the model.
	}
	in, memory := rm.Sizing(), rm.Scheduling.Memory
	if in.Kind.GGUF && !g.Unified {
		cpuMiB = fitWithCPU(&in, g, spec.Command)
		declared := memory
		memory = in.Estimate(g.MiB)
		memory.DeclaredShare, memory.DeclaredLimitMiB = declared.DeclaredShare, declared.DeclaredLimitMiB
	}
	m = definitionOf(in).model(in, memory, g)
	m.Model, m.Memory = rm.Scheduling.Model, memory
	m.Launch, m.Family = "", "" // A simulated engine reports no launch, and the plan does not count on shared engines.
	m.addCPUTimes(float64(cpuMiB)/1024, in.Files, g)
	m.ContextTokens = cmp.Or(max(in.Options.ContextTokens, 0), in.Files.ContextTokens)
	m.Engine = &shorten.Model{
		Name: spec.Name, Command: spec.Command, Env: spec.Env, Sizing: in, DeviceMiB: g.MiB,
		Context: cmp.Or(in.Kind.FixedContext(in.Options), m.ContextTokens),
	}
	if in.Kind.QuickStart {
		m.times = new(resolve.ExpectedTimes(in.Kind, m.Memory))
	}
	if g.Unified {
		m.setBase(m.Memory.BaseMiB() + m.Memory.ProcessMiB())
	}
	if g.Unified || known.Fit.CannotSleep != "" {
		m.Memory.CanSleep, m.Memory.CanRestOnDisk = false, false
	}
	if kv := cmp.Or(known.Fit.KVMiB, m.Memory.UserKVMiB); !in.Kind.CanSetKVSize {
		m.Memory = cost.Model{MeasuredMiB: known.Fit.AwakeMiB, WeightsMiB: m.Memory.WeightsMiB, Devices: m.Memory.Devices}
	} else if kv > 0 && known.Fit.AwakeMiB > 0 && cpuMiB == 0 { // Otherwise the engine fills whatever it is given.
		m.setBase(known.Fit.AwakeMiB - kv)
	}
	m.applyMeasured(known.Engine)
	return m, cpuMiB, nil
}

// readFiles describes a model's files. If only the server sees them, it assumes the layers of a common model.
func readFiles(ctx context.Context, spec apitype.ModelSpec, fit apitype.ModelFit) (modelfile.Info, error) {
	kind, _ := engine.Find(cmp.Or(spec.Engine, engine.Detect(spec.Command)))
	o := kind.Options(spec.Command, spec.Env)
	_, env := kind.Unwrap(spec.Command, append(os.Environ(), spec.Env...))
	source := cmp.Or(spec.Source, o.Source)
	if s, ok := hub.ParseSource(spec.Source, env); ok {
		source, o.Revision = strings.TrimSuffix(s.ID+":"+s.Variant, ":"), s.Revision
	} else if _, err := os.Stat(filepath.Join(spec.Dir, source)); err == nil && source != "" {
		source = filepath.Join(spec.Dir, source)
	}
	files, err := modelfile.ReadLocalOrRemote(ctx, source, o.Revision, env)
	if weights := cmp.Or(fit.WeightsMiB, fit.AwakeMiB); err != nil && weights > 0 {
		files, err = modelfile.Describe(readCatalogue().Models["8b"].Config), nil
		files.WeightsMiB, files.Quantized, files.ContextTokens = weights, spec.FP8 || o.WeightBits > 0, 8<<10
	} else if source == "" {
		err = errors.New("its size is unknown: expected a source, or a command of vLLM, SGLang or llama.cpp that names its weights, " +
			"such as [vllm, serve, Qwen/Qwen3-8B]")
	}
	return files, err
}

// setBase corrects the estimate of the memory that an engine takes on each GPU beside its KV cache.
func (m *Model) setBase(mib int64) {
	m.Memory.OverheadMiB = cmp.Or(mib-m.Memory.WeightsMiB/int64(m.devices()), 1)
}

func (m *Model) applyMeasured(e apitype.ModelEngine) {
	if e.Model != "" {
		m.asleepGPUMiB, m.Memory.CanRestOnDisk = max(e.AsleepMiB, 1), e.ReloadS > 0
		m.times = new(m.Memory.ExpectedTimes())
		m.times.Start, m.times.Sleep, m.times.Wake = cmp.Or(work.Seconds(e.StartS), m.times.Start), work.Seconds(e.SleepS), work.Seconds(e.WakeS)
	}
}

// fitWithCPU does what llama.cpp's --fit does unless the command places the layers: it shortens the context, and then
// leaves weights in host memory. It returns all weights that are there.
func fitWithCPU(in *sizing.Input, g GPU, command []string) int64 {
	for !in.Estimate(g.MiB).Fits(g.MiB) && in.Options.KVTokens == 0 && in.Files.ContextTokens > 8<<10 {
		in.Files.ContextTokens /= 2
	}
	if m := in.Estimate(g.MiB); !regexp.MustCompile(` (-ngl|--(n-)?gpu-layers)[ =]\d|-fit[ =]off`).MatchString(strings.Join(command, " ")) {
		in.Options.WeightsOffloadMiB = max(m.BaseMiB()+max(m.UserKVMiB, m.RequiredKVMiB())-cost.Usable(g.MiB), 0) * int64(max(m.Devices, 1))
	}
	return max(in.Files.WeightsMiB-in.Estimate(g.MiB).WeightsMiB, 0)
}

// addCPUTimes charges for weights in host memory. The CPU reads the active ones for each token, and a prefill copies all
// of them to the GPU for each batch.
func (m *Model) addCPUTimes(gib float64, f modelfile.Info, g GPU) {
	const cpuGiBPerSecond, linkGiBPerSecond, batchTokens = 50, 44, 512 // assumed: two channels of DDR5, and PCIe 5
	m.Prefill.perToken += gib * g.Link / linkGiBPerSecond / batchTokens
	if f.Experts > 0 { // Each request has its own experts.
		m.Decode.perRequest += gib * float64(f.ActiveExperts) / float64(f.Experts) / cpuGiBPerSecond
	} else {
		m.Decode.base += gib / cpuGiBPerSecond
	}
}

// AssumeLightSleep gives an engine that was not measured a CUDA context as small as owners of small GPUs report.
func (m *Model) AssumeLightSleep() {
	if m.asleepGPUMiB == 0 && m.Memory.CanSleep {
		m.asleepGPUMiB = 768
		m.setBase(m.Memory.BaseMiB() - m.Memory.AdaptersMiB/int64(m.devices()) - m.Memory.AsleepMiB() + m.asleepGPUMiB)
	}
}

// ScaleStepTimes multiplies the times of prefill and decode.
func (m *Model) ScaleStepTimes(factor float64) {
	m.attention *= factor
	for _, f := range []*latencyFit{&m.Prefill, &m.Decode} {
		*f = latencyFit{f.base * factor, f.perToken * factor, f.perRequest * factor}
	}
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
