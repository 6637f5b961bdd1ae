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
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/lab/copier"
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

	// These are set for the models that can be made without a download.
	hidden, intermediate int64
	isTied               bool // its embeddings are its output layer too
}

// publicModels are under the Apache licence. The largest comes first, and is the one whose published times the simulator uses.
var publicModels = []publicModel{
	{"Qwen/Qwen3-8B", 15623, 36, 32, 8, 128, 4096, 12288, false},
	{"Qwen/Qwen3-4B", 7672, 36, 32, 8, 128, 2560, 9728, true},
	{"Qwen/Qwen3-1.7B", 3876, 28, 16, 8, 128, 2048, 6144, true},
	{"Qwen/Qwen3-0.6B", 1434, 28, 16, 8, 128, 1024, 3072, true},
	{"HuggingFaceTB/SmolLM2-135M-Instruct", 257, 30, 9, 3, 64, 0, 0, true},
}

// name has no slash, which the file would mask as a path.
func (m publicModel) name() string { return path.Base(m.id) }

func (m publicModel) gb() float64 { return float64(m.weightsMiB<<20) / 1e9 }

func (m publicModel) shape() copier.Shape {
	return copier.Shape{Layers: int(m.layers), Heads: int(m.heads), Hidden: int(m.hidden), Intermediate: int(m.intermediate), Vocabulary: 151936, IsTied: m.isTied}
}

func (m publicModel) memory() cost.Model {
	const keyAndValue, bytesEach = 2, 2
	return cost.Model{
		WeightsMiB: m.weightsMiB, KVBytesPerToken: m.layers * m.kvHeads * m.headSize * keyAndValue * bytesEach,
		ContextTokens: contextTokens, CanSetKVSize: true, CanSleep: true, Python: true,
	}
}

// ramForTwo returns the RAM in which two copies can sleep, with a tenth of it to spare.
func ramForTwo(size cost.Model) int64 { return 2 * (size.ProcessMiB() + size.WeightsMiB) * 10 / 9 }

// modelsFor returns the models that fit a GPU beside a sleeping copy, and of which two copies can sleep in RAM. The smallest
// is always worth a try, because an engine's processes may take less than is assumed.
func modelsFor(gpuMiB, ramMiB int64) (fitting []publicModel) {
	for i, m := range publicModels {
		size := m.memory()
		if size.Fits(gpuMiB-size.AsleepMiB()) && (ramForTwo(size) <= ramMiB || i == len(publicModels)-1) {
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
// have a smaller one. If there is none, it makes one.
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
	if ctx.Err() != nil {
		return failure("downloading "+r.candidates[0].name(), ctx.Err())
	}
	return r.makeModel(ctx)
}

func (r *run) madeDir() string { return filepath.Join(r.dir, "made") }

// makeModel writes a model of the best candidate's shape that the disk has room for now.
func (r *run) makeModel(ctx context.Context) doctor.Result {
	began, freeGB := time.Now(), float64(fsutil.FreeBytes(r.dir))/1e9
	m, refused := r.chooseShape(freeGB)
	if refused.Level != "" {
		return refused
	}
	r.say("  making a model of %s's shape instead", m.name())
	r.model, r.modelDir = m, r.madeDir()
	if err := copier.Write(ctx, r.modelDir, m.shape(), engine.CopyWords()); err != nil {
		return failure("making a model", err)
	}
	return said(doctor.OK, "no model could be downloaded, so one of %s's shape was made in %.0f s; its weights are random, but it copies text",
		m.name(), time.Since(began).Seconds())
}

func (r *run) chooseShape(freeGB float64) (publicModel, doctor.Result) {
	var least publicModel
	for _, m := range publicModels {
		if m.hidden == 0 {
			continue
		}
		if least = m; slices.Contains(r.candidates, m) && m.gb()+cachesGB <= freeGB {
			return m, doctor.Result{}
		}
	}
	size := least.memory()
	return publicModel{}, refusal(fmt.Sprintf("no model could be downloaded, and the smallest that can be made needs %.1f GB of disk, %.1f GiB of RAM "+
		"and %.1f GiB of the GPU; %.1f GB, %.1f GiB and %.1f GiB are free", least.gb()+cachesGB, float64(ramForTwo(size))/1024,
		float64(size.BaseMiB()+size.RequiredKVMiB()+size.AsleepMiB())/1024, freeGB, float64(r.ramMiB)/1024, float64(usableMiB(r.gpus[0]))/1024),
		"# free what is short, or copy "+publicModels[len(publicModels)-1].id+" into your Hugging Face cache")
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
