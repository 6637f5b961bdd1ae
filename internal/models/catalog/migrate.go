package catalog

import (
	"encoding/json"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// migrate fills in what the record of an earlier release lacks. def has been decoded from raw.
func migrate(def *Model, raw json.RawMessage) (err error) {
	if def.History == nil {
		if def.History, err = migrateHistory(raw); err != nil {
			return err
		}
	}
	if def.Changes == nil {
		def.Changes = changesOf(def.History)
	}
	if def.Format < recordFormat {
		return migrateEarlyDefinitions(def, raw)
	}
	return nil
}

// migrateEarlyDefinitions makes the containers of release 0.5.0 and earlier literal, because those detected no engine in them.
// Releases up to 0.14.0 marked all later definitions.
func migrateEarlyDefinitions(def *Model, raw json.RawMessage) error {
	type mark struct {
		IsLater bool `json:"reads_wrappers"`
	}
	var old struct {
		mark
		Previous *mark
		History  []struct{ Definition mark }
		Changes  []struct{ Dropped mark }
	}
	if err := json.Unmarshal(raw, &old); err != nil {
		return err
	}
	visit := func(d *Definition, m mark) {
		if d != nil && !m.IsLater && engine.FindContainer(d.WithCommand().Command) != nil {
			d.Revision = ""
		}
	}
	visit(&def.Definition, old.mark)
	if old.Previous != nil {
		visit(&def.History[0].Definition, *old.Previous)
	}
	for i, r := range old.History {
		visit(&def.History[i].Definition, r.Definition)
	}
	for i, c := range old.Changes {
		visit(def.Changes[i].Dropped, c.Dropped)
	}
	return nil
}

// migrateHistory numbers the revisions of a record of data format 6 or earlier, which has at most two. All that goes
// into their launches stays as it is, so that no engine restarts.
func migrateHistory(raw json.RawMessage) (h History, _ error) {
	var old struct {
		Untried  bool   `json:"untried"`
		Failure  string `json:"failure"`
		Previous *struct {
			Definition
			Spec apitype.ModelSpec `json:"spec"`
			ID   string            `json:"id"`
		} `json:"previous"`
	}
	if err := json.Unmarshal(raw, &old); err != nil {
		return nil, err
	}
	add := func(d Definition, state revision.State, failure string) {
		h, _ = h.Propose(0, "", d, func(_, _ Definition) bool { return false })
		h, _ = h.Mark(h.Latest().Number, state, failure)
	}
	if p := old.Previous; p != nil {
		p.ModelSpec, p.Revision = p.Spec, p.ID
		var latest Definition
		_ = json.Unmarshal(raw, &latest) // The caller has decoded it.
		p.Learned = latest.Learned       // There was one record, which names the launch that it is for.
		add(p.Definition, revision.Proven, "")
	}
	state := revision.Outcome(old.Failure, false)
	if old.Untried && old.Failure == "" {
		state = revision.Untried
	}
	add(Definition{}, state, old.Failure)
	return h, nil
}

// changesOf derives the changes of a record of release 0.7.0 or earlier from its revisions.
func changesOf(h History) (all []Change) {
	for i := 1; i < len(h); i++ {
		if strings.HasPrefix(h[i].Cause, CauseUndo) && len(all) > 0 {
			all = all[:len(all)-1]
		} else if h[i].Cause != CauseRestart && h[i].Cause != CausePrepared {
			all = append(all, Change{Revision: h[:i].Base().Latest().Number})
		}
	}
	return all
}
