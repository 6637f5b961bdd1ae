package serving

import (
	"context"
	"encoding/json"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// migrateHistory numbers the revisions of a record of data format 6 or earlier, which has at most two. All that goes
// into their launches stays as it is, so that no engine restarts.
func migrateHistory(raw json.RawMessage) (h history, _ error) {
	var old struct {
		Untried  bool   `json:"untried"`
		Failure  string `json:"failure"`
		Previous *struct {
			definition
			Spec apitype.ModelSpec `json:"spec"`
			ID   string            `json:"id"`
		} `json:"previous"`
	}
	if err := json.Unmarshal(raw, &old); err != nil {
		return nil, err
	}
	add := func(d definition, state revision.State, failure string) {
		h, _ = h.Propose(0, "", d, func(_, _ definition) bool { return false })
		h, _ = h.Mark(h.Latest().Number, state, failure)
	}
	if p := old.Previous; p != nil {
		p.ModelSpec, p.Revision = p.Spec, p.ID
		var latest definition
		_ = json.Unmarshal(raw, &latest) // The caller has decoded it.
		p.Learned = latest.Learned       // There was one record, which names the launch that it is for.
		add(p.definition, revision.Proven, "")
	}
	state := revision.Outcome(old.Failure, false)
	if old.Untried && old.Failure == "" {
		state = revision.Untried
	}
	add(definition{}, state, old.Failure)
	return h, nil
}

// adoptStored completes the models that earlier releases stored: it encrypts their engines' keys, and notes their files
// as they are now, so that a later edit is seen. The engines keep running.
func (s *Serving) adoptStored(ctx context.Context) {
	var adoptions sync.WaitGroup
	for _, def := range s.storedModels() {
		if def.SealedKey == nil || def.Stamps == nil {
			adoptions.Go(func() {
				s.capture(ctx, &def, stampTimeout)
				s.amend(def.Name, func(latest *storedModel) bool { return latest.adoptFiles(def.definition) || latest.SealedKey == nil })
			})
		}
	}
	adoptions.Wait()
}
