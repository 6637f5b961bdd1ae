package serving

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/local"
	programs "github.com/gpupool/gpupool/internal/site/runner/fake"
)

// host runs an event loop with one fake GPU and a fake runner.
func host(t testing.TB) Options {
	t.Helper()
	must := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	hosts, err := fake.ParseHosts("1x1xH100-80GB")
	must(err)
	drv, err := fake.New(hosts, gpu.Builtin(), fake.Options{})
	must(err)
	log, runs := slog.New(slog.DiscardHandler), programs.New()
	h, err := loop.Open(t.Context(), loop.Config{Engine: engine.Config{Models: []*gpu.Geometry{gpu.NewGeometry(gpu.Builtin()[0])}}, Journal: memory.New(), Log: log,
		Pools: []work.Pool{{Name: "main", Mode: work.Dynamic}},
		Sites: map[string]site.Site{"fake": local.New(drv, runs, local.Options{Log: log})}})
	must(err)
	ctx, stop := context.WithCancel(context.Background())
	_, ended := h.Start(ctx)
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	// The site reports its GPU in the background, and every model is described again when a kind of GPU joins.
	must(h.Await(ctx, func(loop.Event) (joined bool, _ error) {
		h.Inspect(func(e *engine.Engine) { joined = len(e.Cluster().CandidateModels("main", work.Request{GPUs: 1})) > 0 })
		return joined, nil
	}))
	return Options{Loop: h, Programs: runs, Log: log}
}

// Configured models can be renamed, and can swap aliases.
func TestSettings(t *testing.T) {
	o := host(t)
	model := func(name string, aliases ...string) apitype.ModelSpec {
		return apitype.ModelSpec{Name: name, Command: []string{"serve"}, GPUs: "1", Aliases: aliases}
	}
	for _, fixed := range [][]apitype.ModelSpec{
		{model("chat-v1", "chat"), model("code")},
		{model("chat-v2", "chat"), model("code")},
		{model("chat-v2"), model("code", "chat")},
		{model("chat-v2", "chat"), model("code")},
	} {
		o.ConfigModels = fixed
		s := New(o)
		if err := s.reloader.applyConfigured(t.Context()); err != nil {
			t.Fatal(err)
		}
		all := s.store.all()
		if len(all) != 2 || all[0].Name != fixed[0].Name || len(all[0].Aliases) != len(fixed[0].Aliases) || len(all[1].Aliases) != len(fixed[1].Aliases) {
			t.Errorf("%+v became %+v", fixed, all)
		}
	}
}

// TestFailed: the endpoint learns that a worker has failed, and why.
func TestFailed(t *testing.T) {
	o := host(t)
	o.WorkerCommand = []string{"1ms", "fail"}
	s := New(o)
	if err := s.store.ensureTenant(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := s.pool.Submit(t.Context(), endpoint.Submission{Class: resolve.Class{Pool: "main", Request: work.Request{GPUs: 1}}}); err != nil {
		t.Fatal(err)
	}
	for late := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		all, _ := s.pool.Tasks()
		if len(all) == 1 && all[0].FailedAt != 0 && strings.Contains(all[0].Reason.Msg, "code 3 (gpupool logs 1)") && !all[0].Running {
			return
		}
		if time.Now().After(late) {
			t.Fatalf("got %+v", all)
		}
	}
}
