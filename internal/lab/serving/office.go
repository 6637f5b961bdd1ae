package serving

import (
	_ "embed" // office.json
	"encoding/json"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

//go:embed office.json
var officeJSON []byte

// office is one server with two days of chat. Its shapes and rates are assumptions.
type office struct {
	gpu           string
	gpus          int
	hostGiB       int64
	contextTokens float64
	models        string // keys of office.json, by falling popularity
	days          workload.OfficeDays
	reloadPerGiB  time.Duration
}

func officeForty() office {
	return office{"H100-80GB", 4, 240, 16384, strings.Repeat("7b 7b 9b 7b 14b 7b 7b 9b 7b 12b ", 4), workload.OfficeDays{Requests: 4000}, 0}
}

func officeScenarios() []Scenario {
	fast := officeForty()
	fast.gpus, fast.reloadPerGiB = 2, 170*time.Millisecond
	type days = workload.OfficeDays
	all := []Scenario{
		officeForty().scenario("office-forty", 0.95),
		fast.scenario("office-forty-fast", 0.97),
		office{"H100-80GB", 2, 240, 16384, "8b 14b oss20 7b 4b", days{Requests: 200}, 0}.scenario("office-all-fit", 0.99),
		office{"RTX-4090", 2, 116, 8192, "8b8 14b4 oss20 7b 4b 8b4 9b8 3b", days{Requests: 2000}, 0}.scenario("office-two-4090", 0.99),
		office{"RTX-4090", 1, 56, 8192, "8b8 14b4 oss20 7b 4b 8b4", days{Requests: 200, OneUser: true}, 0}.scenario("office-one-4090", 0.91),
	}
	for _, s := range []Scenario{
		office{"RTX-PRO-6000-Blackwell", 3, 240, 32768, "oss120 27b 7b 26a4b next8/2 12b 8b 14b 27b/2 3b ocr", days{Requests: 10000}, 0}.
			scenario("office-short-of-ram", 0),
		{"office-even-480", 0, 8, 0, evenLoad(40, 3*time.Hour, ClusterConfig{HostMiB: 480 << 10})},
	} {
		all = append(all, s, s.onFastDisk("-fast-disk", engine.DefaultLoader), s.onFastDisk("-fast-loader", engine.InstantTensor))
	}
	return all
}

// onFastDisk gives a scenario a disk of 6 GB/s, and a loader for its models of one GPU. Wider ones keep the default.
func (s Scenario) onFastDisk(suffix, loaderName string) Scenario {
	const largestTensorMiB = 1187 // Qwen3-8B's embeddings stand for those of every model.
	generate, loader := s.Generate, engine.FindFastLoader(loaderName, nil)
	s.Name += suffix
	s.Generate = func(seed uint64) (*Traffic, ClusterConfig, error) {
		t, c, err := generate(seed)
		c.DiskPerGiB = 179 * time.Millisecond
		for i := range t.Models {
			if m := &t.Models[i]; m.devices() == 1 {
				m.Memory.LoaderGPUMiB, m.Memory.LoaderHostMiB = loader.GPUMiB(modelfile.Info{LargestTensorMiB: largestTensorMiB}), loader.HostMiB
			}
		}
		return t, c, err
	}
	return s
}

func (o office) scenario(name string, target float64) Scenario {
	return Scenario{name, target, o.gpus, 0, o.generate}
}

func (o office) generate(seed uint64) (*Traffic, ClusterConfig, error) {
	var shapes map[string]struct {
		GiB, KVKiB, ActiveExperts float64
		Bits, GPUs                int
	}
	err := json.Unmarshal(officeJSON, &shapes)
	c := ClusterConfig{GPU: readCatalogue().GPUs[o.gpu], HostMiB: o.hostGiB << 10, HostGPUs: o.gpus, ReloadPerGiB: o.reloadPerGiB}
	t := &Traffic{From: leadIn, Timeout: ClientTimeout}
	for key := range strings.FieldsSeq(o.models) {
		shape := shapes[key]
		files := modelfile.Describe(map[string]any{
			"head_dim": 128., "num_attention_heads": 32., "num_key_value_heads": 8., // That is 4 KiB of KV cache a layer.
			"num_hidden_layers": shape.KVKiB / 4, "max_position_embeddings": o.contextTokens,
			"num_experts": 128 * min(shape.ActiveExperts, 1), "num_experts_per_tok": shape.ActiveExperts,
		})
		files.WeightsMiB, files.Quantized, files.EightBit = int64(shape.GiB*1024), shape.Bits > 0, shape.Bits == 8
		rm := c.GPU.resolveVLLM(engine.Recipe{Program: "vllm", Path: "model", GPUs: max(shape.GPUs, 1)}, files)
		m := definitionOf(rm.Sizing()).model(rm.Sizing(), rm.Scheduling.Memory, c.GPU)
		m.Name = key
		t.Models = append(t.Models, m)
	}
	t.Requests = o.days.Draw(stats.NewRand(seed, 70), len(t.Models), leadIn)
	return t, c, err
}
