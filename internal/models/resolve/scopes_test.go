package resolve

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// cachedPrompt is a prompt in an engine's cache. begins is a tenant's mark, the tag or "".
type cachedPrompt struct{ tenant, begins string }

// couldMatch reports whether a call could confirm a prompt in an engine that is not steered.
func couldMatch(c cachescope.Call, l cachescope.Launch, p cachedPrompt) bool {
	switch {
	case l.Separation == cachescope.Marked && !c.Unmarked:
		return p.begins == c.Tenant
	case p.begins == "tag":
		return c.HasTag
	}
	return p.begins == "" || c.HasMark
}

// All engines that a model has ever had stay alive here, and each call goes to every one that admits it.
func TestNoTenantMeetsAnothersPrompt(t *testing.T) {
	kind, _ := engine.Find("llama.cpp")
	seen := map[cachescope.Separation]bool{}
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		hasDisk, record, disk := random.IntN(4) == 0, cachescope.Record{}, []cachedPrompt{}
		model := func() *Model {
			m := &Model{Launching: Launching{Launch: "id"}, EngineKind: kind, Scopes: record, TracksScopes: true, MarksChats: true, SharesDiskCache: hasDisk}
			m.separate()
			return m
		}
		engines := map[string][]cachedPrompt{}
		for range 12 {
			switch n := random.IntN(30); {
			case n == 0 && !hasDisk:
				record = record.Cleared()
			case n < 2:
				record.Templates[0] = cachescope.Template{LaunchID: "id"}
			case n < 20 && !record.KnowsTemplate("id"):
				record.Templates[0] = cachescope.Template{LaunchID: "id", Packed: "a template"}
			}
			c := cachescope.Call{Scope: "key", Tenant: []string{"ann", "ann", "bob", cachescope.Operators}[random.IntN(4)], Unmarked: random.IntN(4) == 0}
			if c.Tenant == cachescope.Operators {
				c.Tagged = random.IntN(2) == 0
			} else {
				c.HasTag, c.HasMark = random.IntN(10) == 0, c.Unmarked && random.IntN(5) == 0
			}
			record = model().Recorded(record, c)
			m := model()
			if !m.Admits(kind.Name, cachescope.ParseLaunch(m.Launching.Launch), c) || m.MustRecord(c) {
				t.Fatalf("seed %d: launch %s does not take %+v after %+v", seed, m.Launching.Launch, c, record)
			}
			if _, runs := engines[m.Launching.Launch]; !runs {
				engines[m.Launching.Launch] = slices.Clone(disk)
			}
			for _, launch := range slices.Sorted(maps.Keys(engines)) {
				l := cachescope.ParseLaunch(launch)
				if seen[l.Separation] = true; l.Separation == cachescope.Steered || !m.Admits(kind.Name, l, c) {
					continue
				}
				for _, p := range engines[launch] {
					if c.Tenant != cachescope.Operators && p.tenant != c.Tenant && couldMatch(c, l, p) {
						t.Fatalf("seed %d: %+v meets %+v in launch %s", seed, c, p, launch)
					}
				}
				own := cachedPrompt{tenant: c.Tenant}
				if l.Separation == cachescope.Marked && !c.Unmarked {
					own.begins = c.Tenant
				} else if c.Tagged {
					own.begins = "tag"
				}
				if engines[launch] = append(engines[launch], own); hasDisk {
					disk = append(disk, own)
				}
			}
		}
	}
	unittest.Equal(t, "kinds of launches", len(seen), 3)
}
