package serving

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestPutRefusesWhatCannotStart(t *testing.T) {
	o := host(t)
	s := New(o)
	for want, spec := range map[string]apitype.ModelSpec{
		"was not found in the server's PATH": {Command: []string{"no-such-engine"}},
		"/no/app.py does not exist":          {Command: []string{"sleep", "/no/app.py"}},
		"/no/dir does not exist":             {Command: []string{"sleep"}, Dir: "/no/dir"},
		"HF_TOKEN is not set":                {Command: []string{"sleep"}, Secrets: []string{"HF_TOKEN"}},
		"is not known to the server":         {Command: []string{"sleep"}, User: "no-such-user"},
		"replace --port 8080":                {Command: []string{"llama-server", "--port", "8080"}},
	} {
		spec.Name = "m"
		if err := s.Put(t.Context(), spec, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestUpdateKeepsTheRest(t *testing.T) {
	s := New(host(t))
	spec := apitype.ModelSpec{Name: "my model", Command: []string{"sleep"}, Tenants: []string{"ann"}}
	if err := s.Put(t.Context(), spec, &work.User{Name: "root"}); err != nil {
		t.Fatal(err)
	}
	if err := s.Update(t.Context(), spec.Name, apitype.ModelUpdate{Fields: []string{"parallel"}, Spec: apitype.ModelSpec{Parallel: 4}}, nil); err != nil {
		t.Fatal(err)
	}
	k := s.store.all()[0]
	if changed := k.Diff(spec); !slices.Equal(changed, []string{"parallel"}) {
		t.Errorf("changed %v", changed)
	}
	if k.User != nil {
		t.Errorf("a model that root added runs as %v, not as the default user", k.User)
	}
}

func TestEachConfiguredModelStandsAlone(t *testing.T) {
	model := func(name, program string) apitype.ModelSpec {
		return apitype.ModelSpec{Name: name, Command: []string{program}}
	}
	o, late := host(t), filepath.Join(t.TempDir(), "engine")
	o.ConfigModels = []apitype.ModelSpec{model("kept", "sleep"), model("old", "sleep")}
	s, nobodys := New(o), model("nobodys", "sleep")
	nobodys.User = "no-such-user"
	must(t, s.reloader.applyConfigured(t.Context()))
	changed, removed, err := s.Reload(t.Context(), ConfigFile{Models: []apitype.ModelSpec{model("kept", late), model("new", "sleep"), nobodys}})
	must(t, err)
	unittest.Equal(t, "changed, removed and served", slices.Concat(changed, removed, s.described("kept").Launching.Command), []string{"new", "old", "sleep"})
	unittest.Contains(t, "reason", s.Models("", true)[0].Reason, late)
	unittest.Contains(t, "reason", s.Models("", true)[2].Reason, "no-such-user")
	must(t, os.WriteFile(late, nil, 0o700))
	s.reloader.retryProblems(t.Context())
	unittest.Equal(t, "once it is installed", s.Models("", true)[0].Reason+s.described("kept").Launching.Command[0], late)
}

func TestPutRefusesConflictsAndMisfits(t *testing.T) {
	taken, split, missing := commandModel("taken"), vllmModel(t, "m", modelfiletest.Tiny(), "-tp", "2"), vllmModel(t, "m", modelfiletest.Tiny())
	taken.Aliases = []string{"alias"}
	split.GPUs = "1"
	missing.Command[2] = "/no/model"
	s := servingWith(t, taken)
	for want, spec := range map[string]apitype.ModelSpec{
		"already names model taken":   commandModel("alias"),
		"--port has no value":         commandModel("m", "--port"),
		"/no/m.gguf does not exist":   commandModel("m", "--model=/no/m.gguf"),
		"/no/model: no such file":     missing,
		"leave out --gpus":            split,
		"shorten its context":         vllmModel(t, "m", modelfiletest.Qwen7B(), "--max-model-len", "2M"),
		"needs the base model":        adapterModel(t, "m", "absent"),
		"that loads LoRA adapters":    adapterModel(t, "m", "taken"),
		"does not select the adapter": {Name: "m", Engine: "llama.cpp", Aliases: []string{"sql"}, Command: []string{"sleep", "--lora", "/sql.gguf"}},
	} {
		unittest.Contains(t, "Put", s.Put(t.Context(), spec, nil), want)
	}
	script := apitype.ModelSpec{Name: "m", Command: []string{"sh", "-c", "/no/app.py"}}
	unittest.Contains(t, "a script's paths are not checked", s.Put(t.Context(), script, nil), "")
}

func TestChangesKeepTheEngineKey(t *testing.T) {
	s := servingWith(t, commandModel("m"))
	first := s.store.all()[0]
	update := apitype.ModelUpdate{Fields: []string{"command"}, Spec: commandModel("m", "1")}
	unittest.Contains(t, "unknown model", s.Update(t.Context(), "absent", update, nil), "not found")
	must(t, s.Update(t.Context(), "m", update, nil))
	unittest.Equal(t, "a new command gets a new revision", s.store.all()[0].Revision != first.Revision, true)
	current, err := s.compareAndSave(t.Context(), &first, first, catalog.CauseSet)
	must(t, err)
	unittest.Equal(t, "a change of a stale version is stored", current, false)
	must(t, s.Put(t.Context(), commandModel("m"), nil))
	unittest.Equal(t, "key", s.store.all()[0].Key, first.Key)
}

func TestConfiguredModelsAreReadOnly(t *testing.T) {
	s, base := servingWith(t), vllmModel(t, "base", modelfiletest.Tiny())
	_, _, err := s.Reload(t.Context(), ConfigFile{Models: []apitype.ModelSpec{base}})
	must(t, err)
	unittest.Equal(t, "models stored by a standby", len(s.store.all()), 0)
	must(t, s.reloader.applyConfigured(t.Context()))
	for _, err := range []error{s.Put(t.Context(), base, nil), s.Check(t.Context(), base, nil), s.Remove(t.Context(), "base")} {
		unittest.Contains(t, "change", err, "defined in the server's configuration file")
	}
	must(t, s.Put(t.Context(), adapterModel(t, "adapter", "base"), nil))
	_, _, err = s.Reload(t.Context(), ConfigFile{})
	must(t, err)
	unittest.Contains(t, "dropping a base", s.Models("", true)[1].Reason, "is the base of adapter")

	_, _, err = s.Reload(t.Context(), ConfigFile{Models: []apitype.ModelSpec{base}})
	must(t, err)
	var log strings.Builder
	s.Log = slog.New(slog.NewTextHandler(&log, nil))
	must(t, os.Remove(base.Command[0]))
	s.reloader.warnUnstartable(t.Context())
	unittest.Contains(t, "log", &log, `will probably not start" model=base`)
}

func TestMeasurementsAccumulate(t *testing.T) {
	s := servingWith(t, commandModel("m"))
	for _, l := range []catalog.LearnedMemory{{MeasuredMiB: 500}, {MaxKVMiB: 10, OOMDeviceMiB: 900}} {
		s.storeLearned(memoryUpdate{"removed", 1, catalog.Learned{LearnedMemory: l}})
		s.storeLearned(memoryUpdate{"m", 1, catalog.Learned{LearnedMemory: l}})
	}
	unittest.Equal(t, "stored", s.store.all()[0].Learned.LearnedMemory, catalog.LearnedMemory{MeasuredMiB: 500, OOMDeviceMiB: 900})
}

func TestRefusedEntryKeepsItsModelAndIsItsProblem(t *testing.T) {
	o := host(t)
	o.ConfigModels = []apitype.ModelSpec{commandModel("kept"), commandModel("other")}
	must(t, New(o).reloader.applyConfigured(t.Context()))
	o.ConfigModels, o.RefusedModels = nil, map[string]error{"kept": errors.New("bad ttl"), "new": errors.New("bad source"), "": errors.New("no name")}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	problems := func() (all []string) {
		for _, m := range s.Models("", true) {
			all = append(all, m.ID+": "+m.Problem)
		}
		return all
	}
	unittest.Equal(t, "at a start", problems(), []string{"kept: bad ttl", "new: bad source", "other: "})
	_, _, err := s.Reload(t.Context(), ConfigFile{Refused: map[string]error{"kept": errors.New("bad pool")}})
	must(t, err)
	unittest.Equal(t, "at a reload", problems(), []string{"kept: bad pool"})
	unittest.Equal(t, "served", s.described("kept").Launching.Command, []string{"sleep"})
}

// A script that sees its change in the list, or the end of the reload in the log, sends its requests at once.
func TestReloadIsListedOnlyOnceItIsInForce(t *testing.T) {
	o, restricted := host(t), commandModel("kept")
	o.ConfigModels, restricted.Tenants = []apitype.ModelSpec{commandModel("kept"), commandModel("old")}, []string{"ann"}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	unittest.Equal(t, "loaded before the workers are known", s.endpoint.Catalogue().IsLoaded(), false)
	s.syncEndpoint()
	expectForBob := func(when string, want ...string) {
		var listed []string
		for _, m := range s.Models("bob", false) {
			listed = append(listed, m.ID)
		}
		served := slices.DeleteFunc([]string{"kept", "new", "old"}, func(name string) bool { return s.endpoint.Catalogue().Find(name, "bob") == nil })
		unittest.Equal(t, "listed "+when, listed, want)
		unittest.Equal(t, "served "+when, served, want)
	}
	s.store.onDelete = func(string, []string) { expectForBob("during the reload", "kept", "old") }
	_, _, err := s.Reload(t.Context(), ConfigFile{Models: []apitype.ModelSpec{restricted, commandModel("new")}})
	must(t, err)
	expectForBob("after the reload", "new")
}

func TestRepairedModelStaysListedDuringItsReload(t *testing.T) {
	o, nobodys := host(t), commandModel("m")
	nobodys.User = "no-such-user"
	o.ConfigModels = []apitype.ModelSpec{nobodys}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	expect := func(when string, hasProblem bool) {
		listed := s.Models("", true)
		unittest.Equal(t, "listed "+when, len(listed) == 1 && (listed[0].Problem != "") == hasProblem, true)
		base, _ := s.Revisions("m")
		unittest.Equal(t, "defined "+when, base != nil, !hasProblem)
		unittest.Equal(t, "exported "+when, len(s.Export(t.Context()).Models) == 1, !hasProblem)
	}
	s.reloader.holdChanges = func() func() {
		publish := s.holdChanges()
		return func() { expect("at the end of the reload", true); publish() }
	}
	_, _, err := s.Reload(t.Context(), ConfigFile{Models: []apitype.ModelSpec{commandModel("m")}})
	must(t, err)
	expect("after the reload", false)
}
