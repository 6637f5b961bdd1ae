package modelplan

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

const header = "request_time,model_name,input_length,output_length\n"

// setup writes a log and the models of a configuration, in which $7B, $14B and $GGUF stand for sparse weights.
func setup(t testing.TB, hosts, models, log string) Options {
	t.Helper()
	dir := t.TempDir()
	models = strings.NewReplacer(
		"$7B", modelfiletest.Write(t, filepath.Join(dir, "7b"), modelfiletest.Qwen7B()),
		"$14B", modelfiletest.Write(t, filepath.Join(dir, "14b"), modelfiletest.Qwen14B()),
		"$GGUF", modelfiletest.WriteGGUF(t, filepath.Join(dir, "7b.gguf"), modelfiletest.Qwen7B()),
	).Replace(models)
	o := Options{Config: filepath.Join(dir, "config"), Hosts: hosts, Progress: func(string) {}}
	if err := errors.Join(os.WriteFile(dir+"/log", []byte(log), 0o600), os.WriteFile(o.Config, []byte("models:\n"+models), 0o600)); err != nil {
		t.Fatal(err)
	}
	var err error
	if o.Log, err = workload.ReadRequestLog(dir+"/log", 1); err != nil {
		t.Fatal(err)
	}
	return o
}

// models defines m0, m1 and so on, with each of the settings in turn.
func models(n int, settings ...string) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, "- {name: m%d, %s}\n", i, settings[i%len(settings)])
	}
	return text.String()
}

// poisson is a log in which each model gets so many requests a second.
func poisson(models int, rate float64, length time.Duration) string {
	var text strings.Builder
	for _, r := range serving.Poisson(1, models, rate, length).Requests {
		fmt.Fprintf(&text, "%s,m%d,%d,%d\n", time.Unix(1796040000, 0).UTC().Add(r.At).Format("2006-01-02 15:04:05.000"), r.Model, r.Prompt, r.Output)
	}
	return header + text.String()
}

// outcome is the JSON of a plan, or its error.
func outcome(t testing.TB, o Options) string {
	t.Helper()
	p, err := Make(t.Context(), o)
	if err != nil {
		return err.Error()
	}
	text, err := json.Marshal(p)
	if err := errors.Join(err, p.Page(false).Write(io.Discard)); err != nil {
		t.Fatal(err)
	}
	return string(text)
}

const (
	small = "command: [vllm, serve, $7B]"
	large = "command: [vllm, serve, $14B]"
	wide  = "command: [vllm, serve, $14B, -tp, '2']"
	long  = "command: [vllm, serve, $14B, --max-model-len, 128K]"
	h100s = "1x8xH100-80GB"
)

func TestPlans(t *testing.T) {
	quiet := func(n int) string { return poisson(n, 0.01, 30*time.Minute) }
	gpus := func(pooled, static, dedicated any) string {
		return fmt.Sprintf(`"gpus":{"dedicated":%v,"gpupool":%v,"static":%v}`, dedicated, pooled, static)
	}
	for _, c := range []struct {
		name, hosts, models, log string
		want                     []string
	}{
		{"quiet models share a GPU", h100s, models(6, large), quiet(6), []string{gpus(1, 3, 6), "saves 2 of the 3"}},
		{"the hosts suffice only for gpupool", "2xH100-80GB", models(6, large), quiet(6), []string{gpus(1, "null", "null"), `"static":{"gpus":3`}},
		{"one busy model", h100s, models(1, small), poisson(1, 1, time.Minute), []string{gpus(1, 1, 1), "saves nothing"}},
		{"a limit of copies is no need", h100s, models(2, small+", copies: 4"), quiet(2), []string{gpus(1, 1, 2)}},
		{"one request", h100s, models(1, small), header + "12:00:00,m0,5,5\n", []string{gpus(1, 1, 1), `"requests":1,`}},
		{"unused models save nothing", h100s, models(9, large), quiet(1), []string{gpus(1, 1, 1), "8 configured models"}},
		{"rare requests find warm engines", h100s, models(2, small), poisson(2, 1e-4, 24*time.Hour), []string{gpus(1, 1, 2), "saves nothing"}},
		{"pinned models are not swapped", h100s, models(4, large+", pinned: true"), quiet(4), []string{gpus(2, 2, 4)}},
		{"mixed widths", "2x2xH100-80GB", models(3, wide, small, small), quiet(3), []string{gpus(2, 2, 4)}},
		{"adapters need no GPU", h100s, models(3, small, "base: m0, adapter: /a", "base: m0, adapter: /b"), quiet(3), []string{gpus(1, 1, 1)}},
		{"other engines", h100s, models(2, "command: [llama-server, -m, $GGUF]", "command: [python3, -m, sglang.launch_server, --model-path, $7B]"), quiet(2), []string{gpus(1, 1, 2)}},
		{"an SLO out of reach", h100s, models(1, large+", first_token: 1ms"), quiet(1), []string{gpus("null", "null", "null"), "looser SLOs"}},
		{"a small GPU", "8xL4", models(1, large), quiet(1), []string{gpus("null", "null", "null"), "m0 does not fit"}},
		{"a narrow host", "4x1xH100-80GB", models(1, wide), quiet(1), []string{"m0 does not fit"}},
		{"aliases", h100s, models(1, small+", aliases: ['=a']"), header + "1,'=a,5,5\n2,hosted_vllm/m0,999999,5\n", []string{`"requests":2,`, "1 requests exceed"}},
		{"unknown models", h100s, models(1, small), quiet(3), []string{`"m1"`, `"m2"`, "configuration lacks"}},
		{"an unknown size", h100s, models(1, "command: [./serve]"), quiet(1), []string{"model m0: its size is unknown"}},
		{"an unknown base", h100s, models(1, "base: x, adapter: /a"), quiet(1), []string{`base model "x"`}},
		{"remote models", h100s, models(1, small), header + "1,m0,5,5\n2,gpt-4o,5,5\n3,anthropic/x,5,5\n", []string{`"requests":1,`, "2 rows were left out"}},
		{"a source gets the GPUs that it needs", "4x4090", models(2, "source: $14B", "source: $GGUF"), header + "1,m0,5,5\n900,m1,5,5\n", []string{`"dedicated":3`}},
		{"a served name", h100s, models(1, "command: [vllm, serve, $7B, --served-model-name=x]"), header + "1,x,5,5\n", []string{gpus(1, 1, 1)}},
		{"a GPU by its size", "2x48GB", models(1, large), quiet(1), []string{gpus(1, 1, 1), "as fast as an L40S"}},
		{"an unknown GPU", "1xZ9", models(1, small), quiet(1), []string{"Z9-24GB"}},
		{"unified memory holds no sleeper", "4x1xGB10", models(4, large+", next_token: 1s"), poisson(4, 0.001, time.Hour), []string{gpus(2, 2, 4), "no engine sleeps"}},
		{"llama.cpp spills to the CPU", "1x3060", models(1, "command: [llama-server, -m, $GGUF, -c, '8192'], next_token: 1s"), header + "1,m0,500,500\n", []string{gpus(1, 1, 1), "weights on the CPU"}},
		{"which is slow", "1x3070", models(1, "command: [llama-server, -m, $GGUF]"), quiet(1), []string{"looser SLOs"}},
		{"unless it is told not to", "1x3060", models(1, "command: [llama-server, -m, $GGUF, -ngl, '99']"), quiet(1), []string{"m0 does not fit"}},
		{"sleepers' memory decides", "2x4090", models(5, small), poisson(5, 0.002, time.Hour), []string{`"change":"sleep_memory","gpus":1`}},
		{"unused contexts cost a GPU", h100s, models(3, long+", pinned: true"), quiet(3), []string{`"gpupool":3`, `"change":"context_length","gpus":2`, `"shorter_context_length":8192`}},
		{"or nothing", h100s, models(1, small), quiet(1), []string{"(8192 tokens)", "requests, gpupool still needs 1 GPU"}},
		{"an adapter fills its base's context", h100s, models(2, small, "base: m0, adapter: /a"), header + "1,m0,5,5\n2,m1,20000,5\n", []string{"none can be shortened"}},
		{"only a shorter context fits", "1xL40S", models(1, long), header + "1,m0,9000,5\n", []string{"m0 does not fit", "(24576 tokens)", "requests, gpupool needs 1 GPU"}},
		{"mixed hosts", "8xL4,8xL40S", models(1, small), quiet(1), []string{"one kind"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := outcome(t, setup(t, c.hosts, c.models, c.log))
			for _, want := range c.want {
				if !strings.Contains(got, want) {
					t.Errorf("want %s in %.900s", want, got)
				}
			}
		})
	}
}

func TestLittleHostMemoryCostsGPUs(t *testing.T) {
	o := setup(t, h100s, models(6, large), poisson(6, 0.01, 30*time.Minute))
	o.HostMemory, o.ReloadSpeed = "32GiB", "0"
	if got := outcome(t, o); !strings.Contains(got, `"gpupool":3`) || !strings.Contains(got, `"change":"host_memory","gpus":1`) {
		t.Errorf("no model can sleep, so want the 3 GPUs of static placement, and advice, in %.900s", got)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Make(ctx, o); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled plan returned %v", err)
	}
}

func TestPlanHeedsThatRearrangingIsOff(t *testing.T) {
	hosttest.Long(t)
	gpus := func(key string) int {
		o := setup(t, "1x4xH100-80GB", models(12, small, large, small)+key, poisson(12, 0.037, 10*time.Minute))
		o.HostMemory, o.ReloadSpeed = "170GiB", "1GB/s"
		p, err := Make(t.Context(), o)
		if err != nil || p.GPUs[pooled] == nil {
			t.Fatalf("the plan has no count: %v", err)
		}
		return *p.GPUs[pooled]
	}
	if on, off := gpus(""), gpus("rearrange_models: false"); on >= off {
		t.Errorf("with short RAM, got %d GPUs with rearranging and %d without, want more without", on, off)
	}
}

// The routes are those of model_info, list_repo_tree and hf_hub_url in huggingface_hub.
func TestHubModelsNeedNoWeights(t *testing.T) {
	const config = `{"num_hidden_layers":94,"num_attention_heads":64,"num_key_value_heads":4,"head_dim":128,"max_position_embeddings":40960,"num_experts":128,"num_experts_per_tok":8}`
	hash := strings.Repeat("a", 40)
	hub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		case strings.Contains(path, "/revision/"):
			fmt.Fprintf(w, `{"sha":%q}`, hash)
		case strings.Contains(path, "/tree/"):
			fmt.Fprintf(w, `[{"type":"file","path":"config.json","size":%d,"oid":%[2]q},{"type":"file","path":"model.safetensors","size":470000000000,"oid":%[2]q}]`, len(config), hash)
		case strings.HasSuffix(path, "/config.json"):
			fmt.Fprint(w, config)
		default:
			t.Errorf("the planner requested %s", path)
		}
	}))
	defer hub.Close()
	t.Setenv("HF_ENDPOINT", hub.URL)
	t.Setenv("HF_HUB_OFFLINE", "")
	t.Setenv("HF_HUB_CACHE", t.TempDir())
	got := outcome(t, setup(t, "2x8xH100-80GB", models(2, "command: [vllm, serve, example/235B, -tp, '8']", "source: hf.co/example/235B"), poisson(2, 0.002, time.Hour)))
	if !strings.Contains(got, `"gpus":{"dedicated":16,"gpupool":8,"static":16}`) {
		t.Errorf("got %.900s", got)
	}
}

func TestSampleKeepsRatesAndShares(t *testing.T) {
	var log []workload.LLMRequest
	for i := range 500_000 {
		log = append(log, workload.LLMRequest{At: time.Duration(i) * time.Second, Model: i / 250_000})
	}
	got := sample(log)
	if len(got) != 200_000 || got[0].At != 0 || got[199_999].At != 199_980*time.Second || got[99_999].Model != 0 || got[100_000].Model != 1 {
		t.Errorf("got %d requests from %v to %v", len(got), got[0], got[len(got)-1])
	}
}

func TestServerSizesModelsWhoseFilesAreUnseen(t *testing.T) {
	known := serving.Measured{Fit: apitype.ModelFit{WeightsMiB: 9000, AwakeMiB: 15000, KVMiB: 4000}, Engine: apitype.ModelEngine{Model: "m"}}
	for command, want := range map[string]int64{"vllm serve /unseen": 11000, "./serve": 15000} {
		spec, c := apitype.ModelSpec{Command: strings.Fields(command)}, serving.ClusterConfig{GPU: serving.KnownGPU("L4")}
		if m, _, err := serving.ModelFromSpec(t.Context(), spec, c, known); err != nil || m.Memory.BaseMiB() != want || m.Memory.CanRestOnDisk {
			t.Errorf("%s: got %+v, %v", command, m.Memory, err)
		}
	}
}

func TestGPUNames(t *testing.T) {
	for name, want := range map[string]int64{
		"4090": 24564, "NVIDIA GeForce RTX 4090": 24564, "rtx_4090-48gb": 48 << 10, "NVIDIA A100-SXM4-80GB": 81920, "NVIDIA H100 80GB HBM3": 81559,
		"H100": 81559, "NVIDIA RTX 6000 Ada Generation": 49140, "A6000": 49140, "A10G": 23028, "Tesla V100-PCIE-32GB": 32768, "GB10": 112 << 10,
		"NVIDIA RTX PRO 6000 Blackwell Server Edition": 97280, "H200-141GB": 143360, "H100-80GB 79.5 GiB": 81408,
	} {
		if g, known, err := serving.FindGPU(name); g.MiB != want || !known || err != nil {
			t.Errorf("%s: got %+v, %t, %v", name, g, known, err)
		}
	}
}

func TestEveryBuiltinGPUHasSpeeds(t *testing.T) {
	for _, m := range gpu.Builtin() {
		if g := serving.KnownGPU(m.Key); g.MiB != m.MemoryMiB || g.Compute*g.Bandwidth*g.Link == 0 {
			t.Errorf("%s has %d MiB, and the simulator knows it as %+v", m.Key, m.MemoryMiB, g)
		}
	}
}

// BenchmarkPlan plans logs for 40 models. The peak memory is that of the process so far.
func BenchmarkPlan(b *testing.B) {
	for _, c := range []struct{ requests, days int }{{1e5, 1}, {1e6, 10}, {1e6, 1}} {
		b.Run(fmt.Sprintf("%d-in-%dd", c.requests, c.days), func(b *testing.B) {
			length := time.Duration(c.days) * 24 * time.Hour
			o := setup(b, h100s, models(40, small, small, small, small, large), poisson(40, float64(c.requests)/40/length.Seconds(), length))
			var before, after syscall.Rusage
			_ = syscall.Getrusage(syscall.RUSAGE_SELF, &before)
			for b.Loop() {
				b.Logf("%.330s", outcome(b, o))
			}
			_ = syscall.Getrusage(syscall.RUSAGE_SELF, &after)
			b.ReportMetric(float64(after.Utime.Nano()+after.Stime.Nano()-before.Utime.Nano()-before.Stime.Nano())/1e9/float64(b.N), "cpu-s/op")
			b.ReportMetric(float64(after.Maxrss>>10), "peak-MiB")
		})
	}
}

// The baselines drop a fast loader's buffers, but the server that is being sized needs them.
func TestHostMemoryIncludesFastLoader(t *testing.T) {
	allInRAM := func(model string) (gib int) {
		_, text, _ := strings.Cut(outcome(t, setup(t, h100s, models(1, model), header+"1,m0,5,5\n")), "on the fullest host; ")
		if _, err := fmt.Sscanf(text, "%d", &gib); err != nil {
			t.Fatal(err)
		}
		return gib
	}
	const fast = "command: [vllm, serve, $7B, --load-format, instanttensor], env: [INSTANTTENSOR_IO_DEPTH=512]"
	if added := allInRAM(fast) - allInRAM(small); added != 4 {
		t.Errorf("512 reads of 8 MiB add %d GiB, want 4", added)
	}
}
