package resolve_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// fromSource returns the inputs of a model that was added by its source, has been prepared and has answered.
func fromSource(t *testing.T) resolve.Inputs {
	t.Helper()
	in := resolvetest.VLLM(t, "m", modelfiletest.Tiny())
	def := &in.Definition
	chosen := apitype.ModelSpec{Engine: "vllm", Command: def.Command}
	def.Source, def.Command, def.History = "org/m", nil, catalog.History{{Number: 1, State: revision.Proven}}
	def.Prepared = &catalog.Prepared{For: def.Inputs(), Spec: chosen}
	return in
}

// Without that fallback, an adapter with which the engine does not start would fail the requests for its base.
func TestNewAdapterFallsBackToTheRunningLaunch(t *testing.T) {
	in := fromSource(t)
	running := resolvetest.Resolve(t, in).Launching
	in.Adapters = resolve.Adapters{LoRA: engine.LoRA{Slots: 8, Rank: 32}, HasNew: true}
	previous := resolvetest.Resolve(t, in).Previous
	if previous == nil {
		t.Fatal("it has no fallback")
	}
	unittest.Equal(t, "command", previous.Launching.Command, running.Command)
	unittest.Equal(t, "launch", previous.Launching.Launch, running.Launch)
}

// Models are resolved again and again from one stored definition, while others read the earlier results.
func TestResolveSharesNoMemoryThatItWrites(t *testing.T) {
	for _, command := range []string{"vllm serve /m", "llama-server -m /m.gguf", "sglang serve --model-path /m --is-embedding"} {
		in := resolvetest.VLLM(t, "m", modelfiletest.Tiny())
		def := &in.Definition
		def.Command, def.Env = slices.Grow(strings.Fields(command), 8), slices.Grow([]string{"A=b"}, 8)
		def.Kind, def.Parallel, def.FP8 = apitype.KindEmbedding, 8, !strings.HasPrefix(command, "llama")
		def.Scopes = cachescope.Record{Several: true, ByTenant: true}
		whole := func() string { return fmt.Sprint(def.Command[:cap(def.Command)], def.Env[:cap(def.Env)]) }
		before := whole()
		first, second := resolvetest.Resolve(t, in), resolvetest.Resolve(t, in)
		unittest.Equal(t, command+": its definition", whole(), before)
		unittest.Equal(t, command+": launching", second.Launching, first.Launching)
		unittest.Equal(t, command+": scheduling", second.Scheduling, first.Scheduling)
	}
}
