package serving

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// After any sequence of changes, live or not, each undo gives what the user had before the last one.
func TestEachUndoGivesWhatTheUserHadBefore(t *testing.T) {
	for seed := range uint64(20) {
		o, rng := host(t), rand.New(rand.NewPCG(seed, 92))
		s := New(o)
		must(t, s.Put(t.Context(), commandModel("m"), nil))
		s.tried("")
		// What the user has excludes a change that has failed; what they last said does not.
		has := func() apitype.ModelSpec { def := s.store.all()[0]; return def.At(def.History.Base()).ModelSpec }
		said := func() apitype.ModelSpec { return s.store.all()[0].ModelSpec }
		var earlier []apitype.ModelSpec
		var log []string
		for step := range 60 {
			before := has()
			if undoes := rng.IntN(3) == 0 || step >= 45; !undoes {
				log = append(log, drawChange(t, s, rng, fmt.Sprint(step+1)))
				if len(before.Diff(said())) > 0 && !strings.HasPrefix(log[step], "nothing") {
					earlier = append(earlier, before)[max(len(earlier)+1-revision.Kept, 0):]
				}
				s = New(o) // Everything must survive a restart of the server.
				continue
			}
			for len(earlier) > 0 && len(earlier[len(earlier)-1].Diff(said())) == 0 {
				earlier = earlier[:len(earlier)-1]
			}
			log = append(log, "undo")
			err := s.Undo(t.Context(), "m", 0, nil, allowAny)
			want := before
			if n := len(earlier); n > 0 {
				want, earlier = earlier[n-1], earlier[:n-1]
			} else if err != nil && strings.Contains(err.Error(), "no earlier change") {
				err = nil
			} else {
				err = fmt.Errorf("with nothing to undo: %v", err) //nolint:errorlint // It may be nil.
			}
			if diff := has().Diff(want); err != nil || len(diff) > 0 {
				t.Fatalf("seed %d: %v differ (%v) after %q", seed, diff, err, log)
			}
			s.tried("")
		}
	}
}

// drawChange changes the model "m" to values made of n, and says how.
func drawChange(t *testing.T, s *Serving, rng *rand.Rand, n string) string {
	spec := apitype.ModelSpec{Name: "m", Command: []string{"sleep", n}, TTL: n + "m", Aliases: []string{"a" + n}, Env: []string{"N=" + n}}
	spec.SetParams = map[string]any{"seed": n}
	ways := []string{"ttl", "aliases", "set_params", "command", "env", "command ttl", "typo", "add", "restart", "to"}
	way, failure := ways[rng.IntN(len(ways))], ""
	switch way {
	case "add":
		must(t, s.Put(t.Context(), spec, nil))
	case "restart":
		must(t, s.Restart(t.Context(), "m"))
	case "to":
		h := s.store.all()[0].History
		r := h[rng.IntN(len(h))]
		if r.State == revision.Failed {
			return "nothing"
		}
		must(t, s.Undo(t.Context(), "m", r.Number, nil, allowAny))
	case "typo":
		failure = "exit 2"
		must(t, s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: []string{"command"}, Spec: spec}, nil))
	default:
		must(t, s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: strings.Fields(way), Spec: spec}, nil))
	}
	s.tried(failure)
	return way
}

func TestUndoGivesAnAliasBack(t *testing.T) {
	old := commandModel("old")
	old.Aliases, old.Presets = []string{"chat"}, map[string]map[string]any{"chat": {"seed": "1"}}
	s := servingWith(t, old, commandModel("new"))
	must(t, s.Update(t.Context(), "new", apitype.ModelUpdate{Fields: []string{"aliases"}, Spec: old}, nil))
	must(t, s.Undo(t.Context(), "new", 0, nil, allowAny))
	unittest.Equal(t, "differences", s.endpoint.Catalogue().Find("chat", "").Stored.Diff(old), nil)
	unittest.Equal(t, "the other's aliases", len(s.described("new").Aliases), 0)
}
