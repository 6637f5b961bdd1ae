package models

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestRealSGLang adds a model by its directory, loads adapters, and puts it to sleep in the middle of streams.
func TestRealSGLang(t *testing.T) {
	s := newRealEngine(t, "sglang")
	s.env = append(s.env, "PATH="+s.install+"/bin:"+os.Getenv("PATH"), "SGLANG_USE_CPU_ENGINE=1", "TORCHDYNAMO_DISABLE=1", "OMP_NUM_THREADS=1")
	// It must not find the NVML mock. Its share keeps the other model from being awake beside it.
	t.Log(s.mustRun("models", "add", "llama", s.path("instruct"), "--engine", "sglang", "--gpus", "1", "--env", "LD_LIBRARY_PATH=", "--stall-timeout", "none", "--",
		"--device", "cpu", "--attention-backend", "torch_native", "--lora-backend", "torch_native", "--disable-overlap-schedule", "--dtype", "float32", "--max-total-tokens", "16384"))
	defer func() {
		for line := range strings.Lines(s.run("models", "logs", "llama").Output()) {
			if t.Failed() || regexp.MustCompile(`POST /\w+_|check of the pause`).MatchString(line) {
				t.Logf("%.300s", strings.TrimSpace(line))
			}
		}
	}()
	s.adaptersAndSwap()
	s.wantPausePasses("llama")
	s.swapBesideNewGrammars("llama", "other")
}

// swapBesideNewGrammars asks other while 30 streams of model wait for grammars that SGLang has not seen, or follow them.
// It repeats that with larger grammars until SGLang has refused a sleep.
func (s realEngine) swapBesideNewGrammars(model, other string) {
	const streams = 30
	s.mustRun("models", "set", model, "--first-token", "10m") // A CPU would miss the default, so requests would be shed.
	for properties, refusals := 24, 0; refusals == 0; properties *= 2 {
		var waits []func()
		for i := range streams {
			waits = append(waits, s.background(func() error { return s.followGrammar(model, fmt.Sprintf("p%d_%d_", properties, i), properties) }))
		}
		s.waitFor("the engine has requests", func() bool { return s.model(model).Running > 0 })
		s.ask(other)
		for _, wait := range waits {
			wait()
		}
		logs := s.mustRun("models", "logs", model)
		if starts := strings.Count(logs, "server_args="); starts > 1 { // The gateway hides that from streams that had not begun.
			s.t.Fatalf("the engine was started %d times, want once", starts)
		}
		refusals = strings.Count(logs, `/release_memory_occupation HTTP/1.1" 400`)
		s.t.Logf("%d streams with grammars of %d properties ended in full; %d sleeps were refused, and %d swaps waited for the requests",
			streams, properties, refusals, strings.Count(logs, "finishes its requests before it sleeps"))
	}
}

// followGrammar streams the beginning of a JSON object whose properties' names have a prefix.
func (s realEngine) followGrammar(model, prefix string, count int) error {
	properties := map[string]any{}
	for i := range count {
		properties[fmt.Sprint(prefix, i)] = map[string]any{"type": "string", "pattern": fmt.Sprintf("^[a-z ]{3,%d}[0-9]$", 10+i%20)}
	}
	schema, err := json.Marshal(map[string]any{"type": "object", "properties": properties, "required": slices.Sorted(maps.Keys(properties))})
	if err != nil {
		return err
	}
	body, err := s.api.open(s.ctx, http.MethodPost, "/v1/completions", map[string]any{
		"model": model, "prompt": "JSON:", "max_tokens": 12, "temperature": 0, "stream": true, "json_schema": string(schema),
	})
	if err != nil {
		return err
	}
	defer body.Close()
	events, err := io.ReadAll(body)
	if err == nil && !strings.Contains(string(events), `"finish_reason":"length"`) {
		err = fmt.Errorf("the stream was cut: %s", events)
	}
	return err
}
