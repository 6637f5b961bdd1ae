package serving

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// How a change of a setting takes effect.
const (
	live    = "at once"
	rollout = "by a new revision"
	refused = "never"
)

// modelSettings lists every field of a model, with a value to change it to. Where the value needs others, "with" has them.
func modelSettings(t *testing.T) map[string]struct{ effect, value, with string } {
	files := modelfiletest.Write(t, t.TempDir(), modelfiletest.Qwen7B())
	adapter := func() string { return strconv.Quote(adapterModel(t, "", "").Adapter) }
	asAdapter := `"command": null, "base": "base", "adapter": ` + adapter()
	const asSelector = `"command": null, "targets": ["base"]`
	remote := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"data": [{"id": "m"}]}`) }))
	t.Cleanup(remote.Close)
	asRemote := fmt.Sprintf(`"command": null, "tenants": ["team"], "url": %q`, remote.URL)
	asSource := func(path string) string {
		return fmt.Sprintf(`"command": null, "env": ["PATH=%s"], "source": "org/m", "source_path": %q`, filepath.Dir(vllmModel(t, "", modelfiletest.Tiny()).Command[0]), path)
	}
	return map[string]struct{ effect, value, with string }{
		"name": {refused, `"other"`, ""},

		"aliases": {live, `["chat"]`, ""}, "pinned": {live, "true", ""}, "copies": {live, "3", ""}, "min_copies": {live, "2", ""},
		"tenants": {live, `["team"]`, ""}, "unloads": {live, `["base"]`, ""}, "first_token": {live, `"3s"`, ""}, "next_token": {live, `"50ms"`, ""},
		"ttl": {live, `"1h"`, ""}, "start_timeout": {live, `"1m"`, ""}, "wait_timeout": {live, `"1m"`, ""}, "stall_timeout": {live, `"none"`, ""},
		"unlisted": {live, "true", ""}, "context_length": {live, "99", ""}, "strip_params": {live, `["seed"]`, ""},
		"set_params": {live, `{"seed": 1}`, ""}, "presets": {live, `{"m": {"seed": 1}}`, ""}, "default_params": {live, `{"seed": 1}`, ""},
		"targets": {live, `["base2", "base"]`, asSelector}, "patience": {live, `"none"`, asSelector}, "split": {live, `{"base2": 5}`, asSelector},

		"engine": {rollout, `"command"`, ""}, "kind": {rollout, `"embedding"`, ""}, "command": {rollout, `["sleep", "1"]`, ""},
		"gpus": {rollout, `"1/2"`, ""}, "pool": {rollout, `"main"`, ""}, "image": {rollout, `"image"`, ""}, "env": {rollout, `["A=b"]`, ""},
		"secrets": {rollout, `["TOKEN"]`, ""}, "health": {rollout, `"/ready"`, ""}, "fp8": {rollout, "true", ""},
		"user": {rollout, strconv.Quote(ownUser()), ""}, "dir": {rollout, `"/"`, ""}, "stop_command": {rollout, `["true"]`, ""},
		"volumes": {rollout, `["/data"]`, `"image": "image"`}, "network": {rollout, `"host"`, `"image": "image"`},
		"node_selector": {rollout, `{"zone": "a"}`, ""}, "parallel": {rollout, "3", ""}, "upstream_name": {rollout, `"own"`, ""},
		"url":  {rollout, strconv.Quote(remote.URL + "/v2"), asRemote},
		"base": {rollout, `"base2"`, asAdapter}, "adapter": {rollout, adapter(), asAdapter},
		"source": {rollout, `"org/n"`, asSource(files)}, "source_path": {rollout, strconv.Quote(files), asSource(modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()))},
	}
}

// imageRunner accepts any image.
type imageRunner struct{ site.Programs }

func (imageRunner) ValidateContainer(work.Container) error { return nil }

// Each setting of a model is changed, and changed back, while the model serves. The endpoint and the clients must then get
// what they get from a server that began with that value.
func TestEachSettingTakesEffect(t *testing.T) {
	t.Setenv("HF_HUB_OFFLINE", "1") // The size of a new source would be asked of the hub.
	settings, plain := modelSettings(t), vllmModel(t, "m", modelfiletest.Tiny())
	bases := []apitype.ModelSpec{vllmModel(t, "base", modelfiletest.Tiny()), vllmModel(t, "base2", modelfiletest.Tiny())}
	for f := range reflect.TypeFor[apitype.ModelSpec]().Fields() {
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		setting, listed := settings[key]
		if !listed {
			t.Errorf("%s is missing from modelSettings", key)
			continue
		}
		with := func(spec apitype.ModelSpec, fields string) (changed apitype.ModelSpec) {
			encoded, err := json.Marshal(spec)
			must(t, errors.Join(err, json.Unmarshal(encoded, &changed), json.Unmarshal([]byte("{"+fields+"}"), &changed)))
			return changed
		}
		before := with(plain, setting.with)
		after := with(before, strconv.Quote(key)+":"+setting.value)
		for _, way := range []string{"set", "add", "file"} {
			if way == "file" && f.Tag.Get("yaml") == "-" || way != "set" && setting.effect == refused {
				continue // The file has no such key. Another name is another model.
			}
			t.Run(key+"/"+way, func(t *testing.T) {
				d := settingsDriver{t, way, key, bases}
				s := d.start(before)
				if setting.effect == refused {
					unittest.Contains(t, "change", d.change(s, after), "cannot be changed")
					return
				}
				for _, spec := range []apitype.ModelSpec{after, before} {
					number := catalog.Find(s.store.all(), "m").History.Latest().Number
					must(t, d.change(s, spec))
					isRevised := catalog.Find(s.store.all(), "m").History.Latest().Number != number || key == "base" // That begins a new history.
					unittest.Equal(t, "makes a revision", isRevised, setting.effect == rollout)
					if key == "tenants" && way == "add" && spec.Tenants == nil { // It keeps them, and says so.
						continue
					}
					unittest.Equal(t, "what is served", d.observe(s), d.observe(d.start(spec)))
				}
			})
		}
	}
}

// settingsDriver changes one field of the model "m" in one way.
type settingsDriver struct {
	t        *testing.T
	way, key string
	bases    []apitype.ModelSpec
}

func (d settingsDriver) start(spec apitype.ModelSpec) *Serving {
	o := host(d.t)
	o.DefaultPool, o.Programs = "main", imageRunner{o.Programs}
	if d.key == "secrets" {
		o.Machine.Secrets.Dir = d.t.TempDir()
		must(d.t, o.Machine.Secrets.Set(WorkerTenant, "TOKEN", "hush"))
	}
	if d.key == "node_selector" {
		pods := &inProcessPods{}
		o.Remote, o.Pods, o.Programs = true, pods, pods
	}
	s := New(o)
	must(d.t, s.reloader.applyConfigured(d.t.Context()))
	if d.way != "file" {
		for _, base := range d.basesOf(spec) {
			must(d.t, s.Put(d.t.Context(), base, nil))
		}
		d.way = "add"
	}
	must(d.t, d.change(s, spec))
	d.observe(s)
	return s
}

func (d settingsDriver) basesOf(spec apitype.ModelSpec) []apitype.ModelSpec {
	if spec.Base == "" && !spec.IsSelector() {
		return nil
	}
	return d.bases
}

func (d settingsDriver) change(s *Serving, spec apitype.ModelSpec) error {
	switch d.way {
	case "set":
		fields := []string{d.key}
		if d.key == "source" { // A client that brings the files names both.
			fields = append(fields, "source_path")
		}
		return s.Update(d.t.Context(), "m", apitype.ModelUpdate{Fields: fields, Spec: spec}, nil)
	case "add":
		return s.Put(d.t.Context(), spec, nil)
	}
	_, _, err := s.Reload(d.t.Context(), ConfigFile{Models: append(slices.Clip(d.basesOf(spec)), spec)})
	return err
}

// observe lets the model's latest revision answer, and returns what the endpoint and the clients then have of it.
func (d settingsDriver) observe(s *Serving) string {
	names := []string{"m"}
	if def := catalog.Find(s.store.all(), "m"); !def.NeedsEngine() {
		names = def.AllTargets()
	}
	for _, name := range names {
		awaitRead(d.t.Context(), s.described(name).Files)
		m := s.described(name)
		s.storeTried(event.RevisionTried{Model: name, Launch: cmp.Or(m.AdapterID, m.Launching.Launch)})
	}
	s.syncEndpoint()
	if r := s.endpoint.Catalogue().Remote("m"); r != nil { // The listing depends on what it says.
		_, err := r.Facts(d.t.Context())
		must(d.t, err)
	}
	all := s.Models("", true)
	listed := all[slices.IndexFunc(all, func(m apitype.Model) bool { return m.ID == "m" })]
	x := s.endpoint.Catalogue().Find("m", "")
	listed.Created = 0
	text, err := json.MarshalIndent([]any{
		listed, x.ModelSpec, x.Launching.Command, x.Launching.Env, x.Launching.Dir, x.Scheduling.Workers, x.Scheduling.Memory,
		x.TTFTLimit, x.ITLLimit, x.Scheduling.Parallel, x.Launching.RunAs, x.Previous != nil,
	}, "", " ")
	must(d.t, err)
	return string(text)
}
