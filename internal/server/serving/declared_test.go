package serving

import (
	"errors"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestDeclaredListsOnlyTheFilesModels(t *testing.T) {
	s := servingWith(t, commandModel("added"))
	s.ConfigModels = []apitype.ModelSpec{commandModel("new")}
	s.RefusedModels = map[string]error{"bad": errors.New("unknown key")}
	must(t, s.reloader.applyConfigured(t.Context()))
	unittest.Equal(t, "state", s.declared(), site.DeclaredModels{
		Digest:   Digest([]apitype.ModelSpec{commandModel("new")}),
		Problems: map[string]string{"bad": "unknown key"},
		Untried:  []string{"new"},
	})
}

func TestDeclaredTellsAProblemFromAStart(t *testing.T) {
	s := servingWith(t, commandModel("m"))
	for name, c := range map[string]struct {
		state    revision.State
		failure  string
		status   apitype.Model
		problem  string
		starting int
	}{
		"works":               {state: revision.Proven},
		"once waited in vain": {state: revision.Proven, status: apitype.Model{Reason: "timed out"}},
		"no longer starts":    {state: revision.Proven, status: apitype.Model{Copies: []apitype.ModelCopy{{Why: "exit 1"}}}, problem: "exit 1"},
		"a mistyped flag":     {state: revision.Failed, failure: "exit 2", problem: "exit 2"},
		"a bad image":         {status: apitype.Model{Reason: "cannot pull"}, problem: "cannot pull"},
		"a failed rollout":    {status: apitype.Model{Revision: &apitype.ModelRevision{Failure: "exit 2"}}, problem: "exit 2"},
		"starts":              {status: apitype.Model{Copies: []apitype.ModelCopy{{Changes: "awake"}}}, starting: 1},
		"waits for a GPU":     {status: apitype.Model{Waiting: 1, Reason: "no GPU is free"}, starting: 1},
	} {
		def := *catalog.Find(s.store.all(), "m")
		def.History, _ = def.History.Mark(1, c.state, c.failure)
		c.status.ID = "m"
		c.status.State = "cold"
		got := site.DeclaredModels{Problems: map[string]string{}}
		s.addDeclared(&got, &def, c.status)
		if got.Problems["m"] != c.problem || len(got.Starting) != c.starting || got.Untried != nil {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}
