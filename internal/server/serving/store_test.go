package serving

import (
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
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
		"leave out -d":                       {Command: []string{"docker", "run", "--rm", "-d", "image"}},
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
	k := s.all()[0]
	if changed := k.Diff(spec); !slices.Equal(changed, []string{"parallel"}) {
		t.Errorf("changed %v", changed)
	}
	if k.User != nil {
		t.Errorf("a model that root added runs as %v, not as the default user", k.User)
	}
}

func TestReloadIsAllOrNothing(t *testing.T) {
	model := func(name, program string) apitype.ModelSpec {
		return apitype.ModelSpec{Name: name, Command: []string{program}}
	}
	o := host(t)
	o.Fixed = []apitype.ModelSpec{model("kept", "sleep"), model("old", "sleep")}
	s := New(o)
	if err := s.applyConfigured(t.Context()); err != nil {
		t.Fatal(err)
	}
	good := []apitype.ModelSpec{model("kept", "sleep"), model("new", "sleep")}
	if _, _, err := s.Reload(t.Context(), append(good, model("bad", "no-such-engine"))); err == nil || named(s.all(), "new") != nil || named(s.all(), "old") == nil {
		t.Fatalf("got %v and %+v", err, s.all())
	}
	changed, removed, err := s.Reload(t.Context(), good)
	if err != nil || !slices.Equal(changed, []string{"new"}) || !slices.Equal(removed, []string{"old"}) {
		t.Errorf("changed %v, removed %v: %v", changed, removed, err)
	}
}
