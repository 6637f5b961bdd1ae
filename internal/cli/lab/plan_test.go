package lab

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/cli"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/modelplan"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

const plannedModels = 16

// writeVLLMMetrics writes the counters of engines that have run from one time to another, as PrometheusStatLogger in
// vLLM's v1/metrics/loggers.py does. A request counts when it ends, at 10 ms a token.
func writeVLLMMetrics(w io.Writer, load []workload.LLMRequest, from, to time.Duration, timestamp string) {
	var sums [plannedModels][3]int
	for _, r := range load {
		if end, s := r.At+time.Duration(r.Output)*10*time.Millisecond, &sums[r.Model]; from < end && end <= to {
			*s = [3]int{s[0] + 1, s[1] + r.Prompt, s[2] + r.Output}
		}
	}
	for model, s := range sums {
		for i, name := range []string{"prompt_tokens_count", "prompt_tokens_sum", "generation_tokens_sum"} {
			fmt.Fprintf(w, "vllm:request_%s{engine=\"0\",model_name=\"m%d\"} %d%s\n", name, model, s[i], timestamp)
		}
	}
}

func tempFile(t *testing.T, text string) string {
	path := t.TempDir() + "/file"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// comparePlans wants the same requests, and nearly the same GPUs, from a load's log and from its metrics.
func comparePlans(t *testing.T, load []workload.LLMRequest, prometheus string) {
	config, log := "models:\n", "time,model,prompt_tokens,completion_tokens\n"
	weights := modelfiletest.Write(t, t.TempDir(), modelfiletest.Qwen14B())
	for i := range plannedModels {
		config += fmt.Sprintf("- {name: m%d, command: [vllm, serve, %s]}\n", i, weights)
	}
	for _, r := range load {
		log += fmt.Sprintf("%.4f,m%d,%d,%d\n", r.At.Seconds(), r.Model, r.Prompt, r.Output)
	}
	var gpus []int
	for _, source := range []string{tempFile(t, log), "--prometheus=" + prometheus} {
		var out, errs bytes.Buffer
		var p modelplan.Plan
		cli.Main(t.Context(), &cmdenv.Env{Out: &out, Err: &errs}, []string{"lab", "plan", source, "--config", tempFile(t, config), "--json"}, Commands)
		if err := json.Unmarshal(out.Bytes(), &p); err != nil || p.AllHostsRun.Requests != len(load) || p.GPUs["gpupool"] == nil {
			t.Fatalf("want a plan of %d requests, got %s%s", len(load), &out, &errs)
		}
		t.Log(p.Summary)
		gpus = append(gpus, *p.GPUs["gpupool"])
	}
	if max(gpus[0]-gpus[1], gpus[1]-gpus[0]) > 1 {
		t.Errorf("the log needs %d GPUs, and its metrics %d", gpus[0], gpus[1])
	}
}

// The load spans two of the planner's queries, and all engines restart during it.
func TestPlanFromPrometheus(t *testing.T) {
	hosttest.Long(t)
	const restart = 10 * time.Minute
	load, began := serving.Poisson(1, plannedModels, 0.03, 30*time.Minute).Requests, time.Now().Add(-255*time.Minute)
	var samples strings.Builder
	for since, at := time.Duration(0), time.Duration(0); at < load[len(load)-1].At+time.Minute; at += 15 * time.Second {
		writeVLLMMetrics(&samples, load, since, at, fmt.Sprint(" ", began.Add(at).Unix()))
		if at == load[0].At.Truncate(time.Minute)+restart {
			since = at
		}
	}
	comparePlans(t, load, startPrometheus(t, tempFile(t, samples.String()+"# EOF\n")))
}

// Prometheus scrapes the load as it happens, for as long as GPUPOOL_TEST_SCRAPE says.
func TestPlanFromLiveScrapes(t *testing.T) {
	length, _ := time.ParseDuration(cmp.Or(os.Getenv("GPUPOOL_TEST_SCRAPE"), "0"))
	if length == 0 {
		t.Skip("GPUPOOL_TEST_SCRAPE=10m runs it")
	}
	load := serving.Poisson(2, plannedModels, 0.05, length).Requests
	var began atomic.Pointer[time.Time]
	engines := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		began.CompareAndSwap(nil, new(time.Now()))
		writeVLLMMetrics(w, load, 0, load[0].At+time.Since(*began.Load())-time.Second, "")
	}))
	defer engines.Close()
	url := startPrometheus(t, tempFile(t, "# EOF\n"),
		fmt.Sprintf("scrape_configs: [{job_name: vllm, scrape_interval: 15s, static_configs: [{targets: ['%s']}]}]", engines.Listener.Addr()))
	time.Sleep(length + 90*time.Second)
	comparePlans(t, load, url)
}
