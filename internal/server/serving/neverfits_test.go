package serving

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func hugeModel(t *testing.T, flags ...string) apitype.ModelSpec {
	files := modelfiletest.Qwen14B()
	files.Layers = 400
	spec := vllmModel(t, "huge", files)
	spec.Command = append(spec.Command, flags...)
	return spec
}

func TestOnlyACertainEstimateRefuses(t *testing.T) {
	s := servingWith(t)
	unittest.Contains(t, "certain", s.Put(t.Context(), hugeModel(t), nil), "can never fit")
	must(t, s.Put(t.Context(), hugeModel(t, "--cpu-offload-gb", "200"), nil))
	unittest.Equal(t, "withheld on an unreliable estimate", s.described("huge").Unprepared, false)

	o := host(t)
	o.DefaultPool, o.Remote, o.SharedHome = "main", true, true
	s = New(o)
	must(t, s.Put(t.Context(), hugeModel(t), nil))
	m := s.described("huge")
	unittest.Equal(t, "it asks an autoscaler for a larger GPU", []bool{m.Unprepared, m.Scheduling.Workers.Request.GPUMemMiB > 80<<10}, []bool{false, true})
	unittest.Equal(t, "the command line is told", s.EngineHost("", nil).Autoscaled, true)

	slice := vllmModel(t, "slice", modelfiletest.Qwen14B())
	slice.GPUs = "1/7"
	must(t, s.Put(t.Context(), slice, nil))
	unittest.Contains(t, "a slice is withheld, since no larger one is asked for", s.Fit("slice").Summary, "It is not started")
}

// hubWith serves a model's files, and lists its weights with the given size. It counts the requests.
func hubWith(t *testing.T, files modelfiletest.Spec, listedGiB int64) (calls *atomic.Int64) {
	repo, calls := hubtest.Directory(t, modelfiletest.Write(t, t.TempDir(), files)), &atomic.Int64{}
	for _, entry := range hubtest.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1); listedGiB == 0 || strings.Contains(r.URL.Path, "/resolve/") {
			repo.ServeHTTP(w, r)
			return
		}
		listing := httptest.NewRecorder()
		repo.ServeHTTP(listing, r)
		fmt.Fprint(w, strings.ReplaceAll(listing.Body.String(), fmt.Sprintf(`"size":%d`, len(repo["model.safetensors"])), fmt.Sprintf(`"size":%d`, listedGiB<<30)))
	})) {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	t.Setenv("HF_HUB_OFFLINE", "")
	t.Setenv("PATH", filepath.Dir(vllmModel(t, "m", modelfiletest.Tiny()).Command[0]))
	return calls
}

func TestHubSourceIsJudgedBeforeItsDownload(t *testing.T) {
	hubWith(t, modelfiletest.Tiny(), 30)
	s := servingWith(t)
	for _, c := range []struct {
		gpus, flags string
		isRefused   bool
	}{{"", "", false}, {"1/7", "", true}, {"1/7", "--cpu-offload-gb 25", false}, {"", "--max-model-len 2000000000", true}} {
		err := s.Put(t.Context(), apitype.ModelSpec{Name: "m", Source: "org/m", GPUs: c.gpus, Command: strings.Fields(c.flags)}, nil)
		if (err != nil) != c.isRefused || err != nil && !strings.Contains(err.Error(), "can never fit") {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestChangeOfADownloadedSourceAsksNoHub(t *testing.T) {
	calls := hubWith(t, modelfiletest.Tiny(), 0)
	s := servingWith(t, apitype.ModelSpec{Name: "m", Source: "org/m"})
	calls.Store(0)
	must(t, s.Put(t.Context(), apitype.ModelSpec{Name: "m", Source: "org/m"}, nil))
	unittest.Equal(t, "requests to the hub for the same definition", calls.Load(), 0)
	prepared, err := s.preparer.prepare(t.Context(), s.store.all()[0], nil)
	must(t, err)
	s.store.amend("m", func(def *catalog.Model) bool { def.SetPrepared(now(), prepared); return true })
	calls.Store(0)
	set := func(flags ...string) error {
		return s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: []string{"command"}, Spec: apitype.ModelSpec{Name: "m", Command: flags}}, nil)
	}
	unittest.Contains(t, "too long a context", set("--max-model-len", "2000000000"), "can never fit")
	must(t, set("--seed", "1"))
	unittest.Equal(t, "requests to the hub", calls.Load(), 0)

	for state, want := range map[string]string{"awake": "", "cold": apitype.StagePreparing} {
		m := apitype.Model{State: state}
		s.preparer.describe(&s.store.all()[0], &m)
		unittest.Equal(t, "the stage of a model that is "+state+" while its successor is prepared", m.Stage, want)
	}
}

func TestDeclaredModelThatCanNeverFitStaysAndIsNotStarted(t *testing.T) {
	o := host(t)
	o.DefaultPool, o.ConfigModels = "main", []apitype.ModelSpec{hugeModel(t)}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	models, _ := s.resolver.resolveAll(s.store.all())
	awaitRead(t.Context(), models[0].Files)
	s.syncEndpoint()
	unittest.Equal(t, "withheld from the scheduler", s.described("huge").Unprepared, true)
	unittest.Contains(t, "reason", s.Models("", true)[0].Reason, "can never fit")
	unittest.Contains(t, "load", s.Load("huge"), "can never fit")
	unittest.Equal(t, "warnings about the memory that it would take", len(s.Warnings()), 0)

	s.store.amend("huge", func(def *catalog.Model) (changed bool) {
		def.History, changed = def.History.Mark(1, revision.Proven, "")
		return changed
	})
	unittest.Equal(t, "withheld although it has answered", s.described("huge").Unprepared, false)
}

func TestDownloadThatCanNeverFitFailsItsPreparation(t *testing.T) {
	s, files := servingWith(t), hugeModel(t)
	t.Setenv("PATH", filepath.Dir(files.Command[0]))
	def := newStored(apitype.ModelSpec{Name: "huge", Source: files.Command[2]}, nil, nil)
	prepared, err := s.preparer.prepare(t.Context(), def, nil)
	must(t, err)
	unittest.Contains(t, "fit", s.preparer.checkPreparedFit(def, prepared), "can never fit")
}

func TestModelThatMayStillStartIsNotWithheld(t *testing.T) {
	s := servingWith(t, vllmModel(t, "m", modelfiletest.Qwen14B()))
	long := *s.described("m")
	long.Options.ContextTokens, long.Files.ContextTokens = 0, 1<<20
	unittest.Contains(t, "a whole command keeps its context", long.NeverStarts(s.server), "can never fit")
	long.Source = "org/m"
	must(t, long.NeverStarts(s.server))

	spilling := *s.described("m")
	spilling.EngineKind.MustFitGPU, spilling.EngineKind.SplitsLayers, spilling.Files.WeightsMiB = false, true, 1<<30
	unittest.Contains(t, "a new model beyond the host's memory", spilling.NeverFits(s.server), "can never fit")
	must(t, spilling.NeverStarts(s.server))
}
