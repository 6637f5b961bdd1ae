package serving

import (
	_ "embed" // catalogue.json
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// GPU describes a GPU model. Compute, Bandwidth and Link are slowdown factors relative to an H100. They are
// assumptions, close to the ratios of dense FLOPS, memory bandwidth and PCIe generation in NVIDIA's data sheets.
type GPU struct {
	MiB                      int64
	Compute, Bandwidth, Link float64
}

// Definition describes a model independently of the GPU that it runs on.
type Definition struct {
	Config map[string]any // its config.json
	GiB    float64        // of weights
	GPUs   int            // the least tensor-parallel size

	ReadGiB        float64 // weights that are read for each token
	Billions       float64 // active parameters; by assumption times 0.7 in FP8, and times 2 for experts
	AttentionWidth float64 // layers with full attention, times heads, times their size
}

// Step times on an H100. The first five extrapolate the fits of profile by bytes and FLOPs, and the others are assumptions.
const (
	prefillBase       = 0.006
	prefillPerBillion = 3e-6 // for each token
	stepBase          = 0.003
	stepPerGiB        = 0.00037
	stepPerRequest    = 1e-4

	expertsPerRequest = 3e-4    // More requests read more experts.
	attentionPerWidth = 3.4e-15 // for each token squared, which is 60 % of the peak FLOPS
	kvBytesPerSecond  = 2.7e12  // 80 % of the memory bandwidth
	tensorEfficiency  = 0.85
)

// On sizes a model as "gpupool models add" and the server do for vLLM, on hosts with the given GPUs.
func (d Definition) On(g GPU, gpus int) Model {
	in := sizing.Input{Files: modelfile.Describe(d.Config)}
	in.Kind, _ = engine.Find("vllm") // It is built in.
	in.Files.WeightsMiB = int64(d.GiB * 1024)
	recipe := in.Choose(engine.Recipe{Program: "vllm", Path: "model", GPUs: max(d.GPUs, 1)}, g.MiB, gpus)
	in.Options = in.Kind.Options(in.Kind.Serve(recipe), nil)
	return d.model(in, g)
}

// model sizes an engine, and derives its step times.
func (d Definition) model(in sizing.Input, g GPU) Model {
	m := Model{Memory: in.Estimate(g.MiB), MaxBatch: in.Options.Slots}
	if in.Kind.KVSetup != nil {
		m.chunk = in.Kind.KVSetup(in.Options, g.MiB).InFlight / 2
	}
	speedup := max(tensorEfficiency*float64(in.Options.Tensor), 1)
	compute, bandwidth := g.Compute/speedup, g.Bandwidth/speedup
	kvBytes := float64(in.Files.KV.Bytes(modelfile.KVSetup{}, 1<<20) >> 20)
	m.attention = attentionPerWidth * d.AttentionWidth * compute
	m.Prefill = latencyFit{base: prefillBase, perToken: prefillPerBillion * d.Billions * compute}
	m.Decode = latencyFit{stepBase + stepPerGiB*d.ReadGiB*bandwidth, kvBytes / kvBytesPerSecond * bandwidth, stepPerRequest}
	if d.ReadGiB < d.GiB {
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
	_ = json.Unmarshal(catalogueJSON, &c) // It is embedded, and the tests read it.
	return c
}

// KnownGPU returns a kind of GPU by its name. All of gpu.Builtin are known.
func KnownGPU(name string) GPU { return readCatalogue().GPUs[name] }

// Deployment is a team's hosts, models and clients.
type Deployment struct {
	GPU     string
	GPUs    int   // eight to a host
	HostGiB int64 // on each host
	Groups  []Group
}

// Group is models of one shape with one kind of traffic.
type Group struct {
	Count   int
	Shape   string
	Clients workload.Clients
	Load    float64 // of each model; see workload.Clients.Draw
	Copies  int
}

// ClientTimeout is the default of OpenAI's SDKs.
const ClientTimeout = 10 * time.Minute

// Draw returns the deployment's traffic over some time, and its hardware. Requests are cut to their model's context.
func (d Deployment) Draw(seed uint64, length time.Duration) (*Traffic, Costs, error) {
	known := readCatalogue()
	c := Costs{GPU: known.GPUs[d.GPU], HostMiB: d.HostGiB << 10}
	t := &Traffic{From: leadIn, Closes: leadIn + length, Timeout: ClientTimeout}
	rng := rand.New(rand.NewPCG(seed, 7))
	for _, g := range d.Groups {
		m := known.Models[g.Shape].On(c.GPU, min(d.GPUs, gpusPerHost))
		if m.Memory.WeightsMiB == 0 || !m.Memory.Fits(c.GPU.MiB) || m.devices() > d.GPUs {
			return nil, c, fmt.Errorf("expected a known model that fits %d GPUs of kind %q, got %q", d.GPUs, d.GPU, g.Shape)
		}
		m.Name = g.Shape + ":" + string(g.Clients)
		m.Copies = g.Copies
		for range g.Count {
			for _, first := range g.Clients.Draw(rng, g.Load, length) {
				for r := &first; r != nil; r = r.Next {
					r.Model = len(t.Models)
					m.truncate(r)
				}
				first.At += leadIn
				t.Requests = append(t.Requests, first)
			}
			t.Models = append(t.Models, m)
		}
	}
	workload.SortByTime(t.Requests)
	return t, c, nil
}

func (m *Model) truncate(r *workload.LLMRequest) {
	r.Output = min(r.Output, m.Memory.ContextTokens/2)
	if m.Memory.NoKV {
		r.Output = 1
	}
	r.Prompt = min(r.Prompt, m.Memory.ContextTokens-r.Output)
	r.Shared = min(r.Shared, m.Memory.ContextTokens/2)
}
