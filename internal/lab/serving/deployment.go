package serving

import (
	_ "embed" // catalogue.json
	"encoding/json"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// GPU describes a GPU model. Compute, Bandwidth and Link are slowdown factors relative to an H100. They are
// assumptions, close to the ratios of dense FLOPS, memory bandwidth and PCIe generation in NVIDIA's data sheets.
type GPU struct {
	MiB                      int64
	Compute, Bandwidth, Link float64 // 1 is an H100; 2 takes twice as long
	Unified                  bool    // its memory is the host's
}

// Definition describes a model independently of the GPU that it runs on.
type Definition struct {
	Config map[string]any // its config.json
	GiB    float64        // of weights
	GPUs   int            // the minimum tensor-parallel size

	ReadGiB        float64 // weights that are read for each token
	Billions       float64 // prefill cost: billions of active parameters, times an assumed 0.7 for FP8 and 2 for MoE
	AttentionWidth float64 // full-attention layers × heads × head size
}

// Step time coefficients for an H100, in seconds. The first five extrapolate the measured fits in profile (traffic.go)
// by bytes and FLOPs. The others are assumptions.
const (
	prefillBase       = 0.006
	prefillPerBillion = 3e-6 // for each token
	stepBase          = 0.003
	stepPerGiB        = 0.00037
	stepPerRequest    = 1e-4

	expertsPerRequest = 3e-4    // replaces stepPerRequest for MoE models: a larger batch reads more experts
	attentionPerWidth = 3.4e-15 // per token squared; assumes 60 % of the peak FLOPS
	kvBytesPerSecond  = 2.7e12  // 80 % of the memory bandwidth
	tensorEfficiency  = 0.85    // tensor parallelism over n GPUs is 0.85 × n times as fast as one GPU
)

// SizeFor sizes a model as "gpupool models add" and the server do for vLLM, on hosts with the given GPUs. Its
// user serves many models, and so is assumed to halve --max-model-len until four of them can sleep beside it.
func (d Definition) SizeFor(g GPU, gpus int) Model {
	in := sizing.Input{Files: modelfile.Describe(d.Config)}
	in.Kind, _ = engine.Find("vllm") // It is built in.
	in.Files.WeightsMiB = int64(d.GiB * 1024)
	recipe := in.Choose(engine.Recipe{Program: "vllm", Path: "model", GPUs: max(d.GPUs, 1)}, g.MiB, gpus)
	recipe.ContextTokens = 0
	in.Options = in.Kind.Options(in.Kind.ServeCommand(recipe), nil)
	in.Options.AutoContext = true
	for m := in.Estimate(g.MiB); in.Files.KV.Unknown == ""; m = in.Estimate(g.MiB) {
		recipe.ContextTokens, in.Options.ContextTokens = m.ContextTokens, m.ContextTokens/2
		if m.Fits(g.MiB-5*cost.AsleepOverheadMiB) || m.ContextTokens < 16<<10 {
			break
		}
	}
	rm := g.resolveVLLM(recipe, in.Files)
	return d.model(rm.Sizing(), rm.Scheduling.Memory, g)
}

// model derives the step times of an engine.
func (d Definition) model(in sizing.Input, memory cost.Model, g GPU) Model {
	m := Model{Memory: memory, MaxBatch: in.Options.MaxConcurrency}
	if in.Kind.KVSetup != nil {
		// For vLLM, InFlightTokens is the tokens of two batches, and a prefill chunk is one batch.
		m.chunk = in.Kind.KVSetup(in.Options, g.MiB).InFlightTokens / 2
	}

	speedup := max(tensorEfficiency*float64(in.Options.TensorParallel), 1)
	computeSlowdown := g.Compute / speedup
	memorySlowdown := g.Bandwidth / speedup
	// This is the KV cache size of one token, averaged over a context of 2^20 tokens.
	kvBytes := float64(in.Files.KV.Bytes(modelfile.KVSetup{}, 1<<20) >> 20)
	m.attention = attentionPerWidth * d.AttentionWidth * computeSlowdown
	// For example, an 8B model on one H100 prefills 1,000 tokens in 6 ms + 1,000 × 8 × 3 µs = 30 ms, plus attention.
	m.Prefill = latencyFit{base: prefillBase, perToken: prefillPerBillion * d.Billions * computeSlowdown}
	m.Decode = latencyFit{
		base:       stepBase + stepPerGiB*d.ReadGiB*memorySlowdown,
		perToken:   kvBytes / kvBytesPerSecond * memorySlowdown,
		perRequest: stepPerRequest,
	}
	if d.ReadGiB < d.GiB { // A model that reads only part of its weights is treated as MoE.
		m.Decode.perRequest = expertsPerRequest
	}
	return m
}

//go:embed catalogue.json
var catalogueJSON []byte

// catalogue holds the GPUs and models that a Deployment can name.
type catalogue struct {
	GPUs   map[string]GPU
	Models map[string]Definition
}

func readCatalogue() (c catalogue) {
	_ = json.Unmarshal(catalogueJSON, &c) // cannot fail: the file is embedded and covered by tests
	return c
}

// KnownGPU looks up a GPU model in the catalogue, which covers every model of gpu.Builtin.
func KnownGPU(name string) GPU { return readCatalogue().GPUs[name] }

// Deployment is a team's hosts, models and clients.
type Deployment struct {
	GPU     string
	GPUs    int   // eight to a host
	HostGiB int64 // on each host
	Groups  []Group
}

// Group is Count identical models with the same kind of traffic.
type Group struct {
	Count       int
	ModelKey    string // the key of its Definition in catalogue.json, such as "8b"
	Clients     workload.TrafficKind
	Load        float64 // of each model; see workload.TrafficKind.Draw
	MaxReplicas int
}

// ClientTimeout is the default of OpenAI's SDKs.
const ClientTimeout = 10 * time.Minute

// Generate returns random traffic of the given length for the deployment, and its hardware. Requests are truncated to
// their model's context length.
func (d Deployment) Generate(seed uint64, length time.Duration) (*Traffic, ClusterConfig, error) {
	known := readCatalogue()
	cluster := ClusterConfig{GPU: known.GPUs[d.GPU], HostMiB: d.HostGiB << 10}
	traffic := &Traffic{From: leadIn, FollowUpsUntil: leadIn + length, Timeout: ClientTimeout}
	rng := stats.NewRand(seed, 7)
	for _, group := range d.Groups {
		m := known.Models[group.ModelKey].SizeFor(cluster.GPU, min(d.GPUs, gpusPerHost))
		if m.Memory.WeightsMiB == 0 || !m.Memory.Fits(cluster.GPU.MiB) || m.devices() > d.GPUs {
			return nil, cluster, fmt.Errorf("expected a known model that fits %d GPUs of kind %q, got %q",
				d.GPUs, d.GPU, group.ModelKey)
		}
		m.Name = group.ModelKey + ":" + string(group.Clients)
		m.MaxReplicas = group.MaxReplicas
		for range group.Count {
			for _, first := range group.Clients.Draw(rng, group.Load, length) {
				for r := &first; r != nil; r = r.Next { // Next links an agent's follow-up requests.
					r.Model = len(traffic.Models)
					m.truncate(r)
				}
				first.At += leadIn
				traffic.Requests = append(traffic.Requests, first)
			}
			traffic.Models = append(traffic.Models, m)
		}
	}
	workload.SortByTime(traffic.Requests)
	return traffic, cluster, nil
}

func (m *Model) truncate(r *workload.LLMRequest) {
	r.Output = min(r.Output, m.Memory.ContextTokens/2)
	if m.Memory.NoKV { // An encoder, such as an embedding model, answers in one step.
		r.Output = 1
	}
	r.Prompt = min(r.Prompt, m.Memory.ContextTokens-r.Output)
	r.Shared = min(r.Shared, m.Memory.ContextTokens/2)
}
