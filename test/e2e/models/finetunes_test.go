package models

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

func (s *modelServer) addAdapter(name, base string, spec modelfiletest.Spec, rank int) (path string) {
	s.t.Helper()
	path = modelfiletest.WriteAdapter(s.t, filepath.Join(s.dir, "adapters", name), spec, rank)
	s.mustRun("models", "add", name, "--base", base, "--adapter", path)
	return path
}

func (s *modelServer) askAdapter(name, base string) {
	s.t.Helper()
	harness.Must(s.t, s.api.chat(s.ctx, name, base+"+"+name))
}

func TestAdaptersAnswerForThemselves(t *testing.T) {
	t.Parallel()
	s, spec := newModelServer(t, 1, vllmTakesAll), largeModel(45)
	s.addModel("llama", spec)
	s.addModel("other", largeModel(40))
	s.ask("llama") // its engine runs before it has any adapter
	s.addAdapter("sql", "llama", spec, 8)
	s.addAdapter("legal", "llama", spec, 64) // above vLLM's default rank
	s.askAdapter("sql", "llama")
	starts := len(s.events("start", "llama"))

	var waits []func()
	for model, source := range map[string]string{"llama": "llama", "sql": "llama+sql", "legal": "llama+legal"} {
		waits = append(waits, s.background(func() error { return s.api.stream(s.ctx, model, source, 50, nil) }))
	}
	for _, wait := range waits {
		wait()
	}

	s.ask("other") // the base goes to sleep
	s.askAdapter("legal", "llama")
	s.ask("llama")
	s.wantStarts("llama", starts)
	s.wantNoEngineFailures()
}

func TestAdapterThatFailsToLoadIsNotAnsweredByItsBase(t *testing.T) {
	t.Parallel()
	s, spec := newModelServer(t, 1, vllmTakesAll), modelfiletest.Qwen7B()
	s.addModel("llama", spec)
	s.addAdapter("legal", "llama", spec, 8)
	path := s.addAdapter("sql", "llama", spec, 8)
	harness.Must(t, os.Remove(filepath.Join(path, "adapter_model.safetensors")))

	err := s.api.chat(s.ctx, "sql", "llama+sql")
	if refusal, ok := errors.AsType[statusError](err); !ok || !strings.Contains(refusal.body, "sql") {
		t.Errorf("got %v, want an error that names the adapter", err)
	}
	if err := s.api.stream(s.ctx, "sql", "llama+sql", 3, func() { t.Error("a token came for the adapter") }); err == nil {
		t.Error("the stream succeeded")
	}
	s.ask("llama")
	s.askAdapter("legal", "llama")
	s.wantStarts("llama", 1)
}

func TestAdapterForAnotherBaseIsRefused(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.addModel("qwen", modelfiletest.Qwen7B())
	path := modelfiletest.WriteAdapter(t, filepath.Join(s.dir, "sql"), modelfiletest.Llama13B(), 8)
	if got := s.run("models", "add", "sql", "--base", "qwen", "--adapter", path); got.Code == 0 || !strings.Contains(got.Stderr, path) {
		t.Errorf("want a refusal that names the file: %s", got)
	}
}

func TestUnusedAdaptersAreEvicted(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	const adapters = cost.MaxLoadedAdapters + 3
	s, spec := newModelServer(t, 1, vllmTakesAll), modelfiletest.Qwen7B()
	s.addModel("llama", spec)
	admin := s.server.Client(s.api.url) // quicker than as many commands
	for i := range adapters {
		name := fmt.Sprint("adapter-", i)
		path := modelfiletest.WriteAdapter(t, filepath.Join(s.dir, "adapters", name), spec, 8)
		_, err := admin.PutModel(s.ctx, apitype.ModelSpec{Name: name, Base: "llama", Adapter: path})
		harness.Must(t, err)
	}
	for i := range adapters + 3 {
		s.askAdapter(fmt.Sprint("adapter-", i%adapters), "llama")
	}
	s.waitFor("the adapters beyond the limit are unloaded", func() bool {
		return len(s.events("load-adapter", ""))-len(s.events("unload-adapter", "")) <= cost.MaxLoadedAdapters
	})

	// All at once: none may be unloaded while a request needs it.
	var waits []func()
	for i := range adapters {
		name := fmt.Sprint("adapter-", i)
		waits = append(waits, s.background(func() error { return s.api.stream(s.ctx, name, "llama+"+name, 50, nil) }))
	}
	for _, wait := range waits {
		wait()
	}
	s.wantStarts("", 1)
}

// The models are too large to be awake together, so a new one always has to displace the last.
func TestFullFineTunesShareAnEngine(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s, spec := newModelServer(t, 1, vllmTakesAll), largeModel(45)
	family := []string{"tune-a", "tune-b", "tune-c"}
	for _, name := range family {
		s.addModel(name, spec)
	}
	s.ask(family...)
	s.ask(family...)
	if starts, reloads := len(s.events("start", "")), len(s.events("reload", "")); starts >= len(family) || reloads == 0 {
		t.Errorf("%d fine-tunes took %d starts and %d reloads", len(family), starts, reloads)
	}

	spec.ChatTemplate = "{% for m in messages %}### {{ m.content }}{% endfor %}"
	s.addModel("other-template", spec)
	s.ask("other-template")
	s.ask(family...)
	s.ask("other-template")
	s.wantStarts("other-template", 1)
	own := s.events("start", "other-template")[0].PID
	for _, e := range s.events("reload", "") {
		if e.Model == "other-template" || e.PID == own {
			t.Errorf("an engine was shared across chat templates: %+v", e)
		}
	}
	s.waitForExactLedgers()
	s.wantNoEngineFailures()
}
