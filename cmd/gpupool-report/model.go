package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// contextTokens is the context of every model here, and all that the smallest has.
const contextTokens = 8192

// publicModel is a model that needs no login. Its figures are from its files.
type publicModel struct {
	id                               string
	weightsMiB                       int64
	layers, heads, kvHeads, headSize int64
}

// publicModels are under the Apache licence. The largest comes first, and is the one whose published times the simulator uses.
var publicModels = []publicModel{
	{"Qwen/Qwen3-8B", 15623, 36, 32, 8, 128},
	{"Qwen/Qwen3-4B", 7672, 36, 32, 8, 128},
	{"Qwen/Qwen3-1.7B", 3876, 28, 16, 8, 128},
	{"Qwen/Qwen3-0.6B", 1434, 28, 16, 8, 128},
	{"HuggingFaceTB/SmolLM2-135M-Instruct", 257, 30, 9, 3, 64},
}

// name has no slash, which the file would mask as a path.
func (m publicModel) name() string { return path.Base(m.id) }

func (m publicModel) gb() float64 { return float64(m.weightsMiB<<20) / 1e9 }

func (m publicModel) memory() cost.Model {
	const keyAndValue, bytesEach = 2, 2
	return cost.Model{
		WeightsMiB: m.weightsMiB, KVBytesPerToken: m.layers * m.kvHeads * m.headSize * keyAndValue * bytesEach,
		ContextTokens: contextTokens, CanSetKVSize: true, CanSleep: true, Python: true,
	}
}

// modelsFor returns the models that fit a GPU beside a sleeping copy, and of which two copies can sleep in RAM, with a tenth
// of it to spare. The smallest is always worth a try, because an engine's processes may take less than is assumed.
func modelsFor(gpuMiB, ramMiB int64) (fitting []publicModel) {
	for i, m := range publicModels {
		size := m.memory()
		bothSleep := 2*(size.ProcessMiB()+size.WeightsMiB) <= ramMiB*9/10
		if size.Fits(gpuMiB-size.AsleepMiB()) && (bothSleep || i == len(publicModels)-1) {
			fitting = append(fitting, m)
		}
	}
	return fitting
}

func (r *run) ownCache() string { return filepath.Join(r.dir, "models") }

// findCached returns a model's directory in the user's cache or in that of an earlier run, or "".
func (r *run) findCached(m publicModel) string {
	for _, cache := range []string{hub.Cache(os.Environ()), r.ownCache()} {
		dir := modelfile.Cached(hub.Source{ID: m.id}, cache)
		if cache == "" || dir == "" {
			continue
		}
		if files, err := modelfile.Read(dir, "", nil); err == nil && files.WeightsMiB > 0 { // A cache may have only a part of it.
			return dir
		}
	}
	return ""
}

// download gets the best model that can be had. A mirror of the hub may lack some, and a machine without a network may
// have a smaller one.
func (r *run) download(ctx context.Context) doctor.Result {
	began := time.Now()
	var firstErr, err error
	for _, m := range r.candidates {
		dir := r.findCached(m)
		if dir == "" && ctx.Err() == nil && !errors.Is(err, hub.ErrUnreachable) {
			if dir, err = r.fetch(ctx, m); err != nil {
				r.say("  cannot download %s: %s", m.id, err)
			}
			if firstErr == nil {
				firstErr = err
			}
		}
		if dir == "" {
			continue
		}
		r.model, r.modelDir = m, dir
		result := said(doctor.OK, "%s was ready after %.0f s", m.name(), time.Since(began).Seconds())
		if firstErr != nil {
			result.Text += fmt.Sprintf("; %s would fit, but could not be downloaded", r.candidates[0].name())
		}
		return result
	}
	return failure("downloading "+r.candidates[0].name(), errors.Join(firstErr, ctx.Err()))
}

func (r *run) fetch(ctx context.Context, m publicModel) (string, error) {
	defer r.fetched.Store(0)
	repo, err := hub.Find(ctx, hub.Source{ID: m.id}, os.Environ(), r.out)
	if err != nil {
		return "", err
	}
	kind, _ := engine.Find("vllm") // It is built in.
	chosen, err := modelfile.Select(ctx, repo, kind.Layout)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(r.ownCache(), 0o750); err != nil {
		return "", err
	}
	files := slices.SortedFunc(maps.Values(chosen.Files), func(a, b hub.File) int { return strings.Compare(a.Name, b.Name) })
	dir, err := repo.Download(ctx, files, r.ownCache(), byteCounter{&r.fetched})
	if err != nil {
		return "", err
	}
	return dir, nil
}

type byteCounter struct{ total *atomic.Int64 }

func (c byteCounter) Write(b []byte) (int, error) {
	c.total.Add(int64(len(b)))
	return len(b), nil
}
