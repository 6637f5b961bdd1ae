package catalog

import (
	"encoding/json"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// Decode reads a record of any release. The caller decrypts its key.
func Decode(raw json.RawMessage) (def Model, err error) {
	if err := json.Unmarshal(raw, &def); err != nil {
		return def, err
	}
	def.ModelSpec.User = def.UserName
	for i := range def.History {
		d := &def.History[i].Definition
		d.ModelSpec.User = d.UserName
	}
	if def.History == nil {
		if def.History, err = migrateHistory(raw); err != nil {
			return def, err
		}
	}
	if def.Changes == nil {
		def.Changes = changesOf(def.History)
	}
	for _, c := range def.Changes {
		if c.Dropped != nil {
			c.Dropped.ModelSpec.User = c.Dropped.UserName
		}
	}
	def.Raw = raw
	return def, nil
}

// Encode returns the record of a model whose key has been sealed.
func Encode(def Model) ([]byte, error) {
	def.UserName = def.ModelSpec.User
	def.History = def.History.Amend(def.History.Latest().Number, Definition{})
	for i := range def.History {
		d := &def.History[i].Definition
		d.UserName = d.ModelSpec.User
	}
	def.Changes = append([]Change{}, def.Changes...) // Only earlier releases have none.
	for i, c := range def.Changes {
		if c.Dropped != nil {
			def.Changes[i].Dropped = new(*c.Dropped)
			def.Changes[i].Dropped.UserName = c.Dropped.ModelSpec.User
		}
	}
	def.Key = "" // Only the encrypted key is stored.
	b, err := json.Marshal(def)
	const maxBytes = 256 << 10 // The whole record is written with each measurement, so long scripts get a shorter history.
	for len(b) > maxBytes && slices.ContainsFunc(def.Changes, func(c Change) bool { return c.Dropped != nil }) {
		def.Changes = def.Changes[1:]
		b, err = json.Marshal(def)
	}
	for n := len(def.History); n > 1 && len(b) > maxBytes; n-- {
		def.History = def.History.DropOldest()
		b, err = json.Marshal(def)
	}
	return b, err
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
