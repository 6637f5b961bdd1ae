package serving

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// vllmModel writes a model's files, and a program that is taken for vLLM.
func vllmModel(t *testing.T, name string, spec modelfiletest.Spec, options ...string) apitype.ModelSpec {
	t.Helper()
	program := filepath.Join(t.TempDir(), "vllm")
	must(t, os.WriteFile(program, []byte("#!/bin/sh\n"), 0o700))
	return apitype.ModelSpec{Name: name, Command: append([]string{program, "serve", modelfiletest.Write(t, t.TempDir(), spec)}, options...)}
}

func (s *Serving) described(name string) *resolve.Model {
	return s.resolver.propose(nil, s.store.all()).models[name]
}

func TestLessonsOutliveTheServerButNotTheCommand(t *testing.T) {
	o := host(t)
	s, spec := New(o), vllmModel(t, "m", modelfiletest.Tiny())
	must(t, s.Put(t.Context(), spec, nil))
	s.queueLearned(s.described("m"), catalog.LearnedMemory{MinKVMiB: 20 << 10, MeasuredMiB: 5000, KVDemandTokens: 200_000})
	s.storeLearned(<-s.memoryUpdates)

	s = New(o)
	d := s.described("m")
	if d.Scheduling.Memory.MinKVMiB != 20<<10 || d.Scheduling.Memory.KVDemandTokens != 200_000 || !strings.Contains(s.Fit("m").Summary, "a KV cache of 20.0 GiB") {
		t.Errorf("after a restart: got %+v", d.Scheduling.Memory)
	}
	if s.queueLearned(d, catalog.LearnedMemory{MinKVMiB: 20 << 10, MeasuredMiB: 5010, KVDemandTokens: 150_000}); len(s.memoryUpdates) > 0 {
		t.Error("a measurement that hardly differs would be stored")
	}
	if s.queueLearned(d, catalog.LearnedMemory{KVDemandTokens: 50_000}); len(s.memoryUpdates) == 0 {
		t.Error("a load that has fallen to a quarter would not be stored")
	}
	spec.Command = append(spec.Command, "--max-model-len", "64")
	must(t, s.Put(t.Context(), spec, nil))
	if got := s.described("m").Learned; !reflect.ValueOf(got).IsZero() {
		t.Errorf("with another command: got %+v", got)
	}
}

func TestEngineKeysAreNotInTheJournal(t *testing.T) {
	o := host(t)
	dataDir := func(token string) string {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, datadir.AdminToken), []byte(token), 0o600))
		return dir
	}
	o.Machine.DataDir = dataDir("shared")
	_, err := o.Loop.Apply(t.Context(), engine.SetModelDefinition{Name: "old", Model: json.RawMessage(`{"name":"old","command":["sleep"],"key":"CLEARTEXT"}`)})
	must(t, err)
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	must(t, s.Put(t.Context(), apitype.ModelSpec{Name: "new", Command: []string{"sleep"}}, nil))
	for _, k := range s.store.all() {
		if k.Key == "" || bytes.Contains(k.Raw, []byte(k.Key)) || k.Name == "old" && k.Key != "CLEARTEXT" {
			t.Errorf("the key %q is stored as %s", k.Key, k.Raw)
		}
	}
	for token, same := range map[string]bool{"shared": true, "another": false} {
		o.Machine.DataDir = dataDir(token)
		if key := New(o).store.all()[0].Key; key == "" || (key == s.store.all()[0].Key) != same {
			t.Errorf("a server with the admin token %q has the key %q", token, key)
		}
	}
}

func TestAddingAModelDescribesNoOther(t *testing.T) {
	s := New(host(t))
	var first *resolve.Model
	for i := range 3 {
		must(t, s.Put(t.Context(), vllmModel(t, fmt.Sprint("m", i), modelfiletest.Tiny()), nil))
		if i == 0 {
			first = s.described("m0")
		}
	}
	if s.described("m0") != first {
		t.Error("the first model was described again")
	}
}

func TestFilesThatHangDelayOnlyTheirModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader, thaw := newFileReader(func() {}), make(chan struct{})
		var hung *fileRead
		for i := range 20 {
			hung = reader.get(fmt.Sprint(i), func() resolve.Files { <-thaw; return resolve.Files{} })
		}
		reader.get("timed out", func() resolve.Files { return resolve.Files{Err: resolve.ErrReading} })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), filesTimeout)
		defer cancel()
		if !awaitRead(ctx, reader.get("good", func() resolve.Files { return resolve.Files{} }).result()) || !errors.Is(hung.result().Err, resolve.ErrReading) {
			t.Error("a model waited for the files of others")
		}
		if synctest.Wait(); reader.current("timed out") != nil {
			t.Error("files that timed out would never be read again")
		}
		close(thaw)
		if awaitRead(t.Context(), hung.result()); hung.result().Err != nil {
			t.Error(hung.result().Err)
		}
	})
}

func TestOptionsThatCannotWorkAreRefused(t *testing.T) {
	s := New(host(t))
	quantized := vllmModel(t, "m", modelfiletest.Tiny(), "-q", "awq")
	quantized.FP8 = true
	for want, spec := range map[string]apitype.ModelSpec{
		"--quantization already": quantized,
		"--fp8 needs vLLM":       {Name: "m", Command: []string{"sleep"}, FP8: true},
	} {
		if err := s.Put(t.Context(), spec, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestCheckStoresNothing(t *testing.T) {
	s, spec := New(host(t)), vllmModel(t, "m", modelfiletest.Tiny())
	must(t, s.Check(t.Context(), spec, nil))
	spec.Dir = "/absent"
	if err := s.Check(t.Context(), spec, nil); err == nil || len(s.store.all()) > 0 {
		t.Errorf("got %v and %d models", err, len(s.store.all()))
	}
}

func TestParallelGivesLlamaCPPItsSlots(t *testing.T) {
	s := New(host(t))
	must(t, s.Put(t.Context(), apitype.ModelSpec{Name: "m", Engine: "llama.cpp", Command: []string{"sleep"}, Parallel: 8}, nil))
	if env := s.described("m").Launching.Env; !slices.Contains(env, "LLAMA_ARG_N_PARALLEL=8") {
		t.Errorf("got %q", env)
	}
}

func TestModelsAreLoadedWhenReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(host(t))
		s.AwaitReady(t.Context()) // Without Run it must give up.
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { s.Run(ctx) })
		defer running.Wait()
		defer stop()
		began := time.Now()
		s.AwaitReady(t.Context())
		if loaded, waited := s.endpoint.Catalogue().IsLoaded(), time.Since(began); !loaded || waited > 0 {
			t.Errorf("loaded = %t after %s, want true at once", loaded, waited)
		}
	})
}

// BenchmarkAdd adds a model beside few and beside many, and shows it as the API does.
func BenchmarkAdd(b *testing.B) {
	for _, count := range []int{5, 500} {
		b.Run(fmt.Sprint(count), func(b *testing.B) {
			o := host(b)
			for i := range count {
				o.ConfigModels = append(o.ConfigModels, apitype.ModelSpec{Name: fmt.Sprint("m", i), TTL: "1m", Command: []string{"sleep"}})
			}
			s := New(o)
			ctx, stop := context.WithCancel(b.Context())
			var running sync.WaitGroup
			running.Go(func() { s.Run(ctx) })
			defer running.Wait()
			defer stop()
			s.AwaitReady(ctx)
			for b.Loop() {
				if err := s.Put(ctx, apitype.ModelSpec{Name: "new", TTL: "1m", Command: []string{"sleep"}}, nil); err != nil {
					b.Fatal(err)
				}
				s.ModelsFor("", "new")
				s.Fit("new")
			}
		})
	}
}
