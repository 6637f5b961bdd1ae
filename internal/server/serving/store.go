package serving

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// storedModel is a model as it is stored in the journal. The JSON keys are persisted; do not rename them.
type storedModel struct {
	definition // of its latest revision, with the liveFields that apply to all

	// History lacks the definition of the latest revision; see revisions. It is nil in a change that is being checked.
	History history `json:"history,omitempty"`

	Created    time.Time `json:"created"`
	SealedKey  []byte    `json:"sealed_key,omitempty"` // the encrypted API key of its engines, which outlive the server
	Key        string    `json:"key,omitempty"`        // SealedKey decrypted; save omits it, but old records have it
	FromConfig bool      `json:"fixed,omitempty"`      // defined in the configuration file

	raw json.RawMessage // the encoded record; nil if it is not stored yet
}

func (s *Serving) decode(raw json.RawMessage) (def storedModel, err error) {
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
	def.raw = raw
	if def.SealedKey != nil {
		def.Key = s.keys.open(def.SealedKey)
	}
	return def, nil
}

func findByName(all []storedModel, name string) *storedModel {
	for i := range all {
		if all[i].Name == name {
			return &all[i]
		}
	}
	return nil
}

// newStored makes a candidate for the next revision of a model. old is nil for a new one.
func newStored(spec apitype.ModelSpec, user *work.User, old *storedModel) storedModel {
	def := storedModel{
		definition: definition{ModelSpec: spec, ReadsWrappers: true, User: user, Revision: rand.Text()},
		Created:    time.Now().UTC().Truncate(time.Second),
		Key:        rand.Text(),
	}
	if old != nil {
		def.Created = old.Created
		def.Key = old.Key
		def.SealedKey = old.SealedKey
		def.Learned = old.Learned
		def.Prepared = old.Prepared
	}
	return def
}

func configuredError(name string) error {
	return work.Conflictf("model %s is defined in the server's configuration file: change it there, and send the server SIGHUP", name)
}

func (s *Serving) save(ctx context.Context, def storedModel) error {
	if err := s.EnsureTenant(ctx); err != nil {
		return err
	}
	if def.SealedKey == nil {
		def.SealedKey = s.keys.seal(def.Key)
	}
	def.UserName = def.ModelSpec.User
	def.History = def.History.Amend(def.History.Latest().Number, definition{})
	for i := range def.History {
		d := &def.History[i].Definition
		d.UserName = d.ModelSpec.User
	}
	def.Key = "" // Only the encrypted key is stored.
	b, err := json.Marshal(def)
	const maxBytes = 256 << 10 // The whole record is written with each measurement, so long scripts get a shorter history.
	for n := len(def.History); n > 1 && len(b) > maxBytes; n-- {
		def.History = def.History.DropOldest()
		b, err = json.Marshal(def)
	}
	if err != nil {
		return err
	}
	_, err = s.Loop.Apply(ctx, engine.SetModelDefinition{Name: def.Name, Model: b})
	return err
}

// EnsureTenant creates the tenant that owns the workers and their secrets, unless it exists.
func (s *Serving) EnsureTenant(ctx context.Context) error {
	t, exists := s.Loop.Auth().Tenants[WorkerTenant]
	if !exists {
		t = work.Tenant{Name: WorkerTenant, Source: work.FromServer}
	}
	switch t.Owner {
	case tenantOwner:
		return nil
	case "": // The tenant is new or has no owner, so it is claimed below.
	default:
		return work.Conflictf("the model endpoint needs the tenant %s, which belongs to a user of this machine (%s): "+
			"remove that tenant, or assign tenants by group (auth.users.tenant)",
			WorkerTenant, t.Owner)
	}
	t.Owner = tenantOwner
	_, err := s.Loop.Apply(ctx, engine.SetTenant{Tenant: t})
	return err
}

// Remove deletes a model. Its engines stop once their requests have finished.
func (s *Serving) Remove(ctx context.Context, name string) error {
	defer s.syncEndpoint()
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	for _, def := range s.storedModels() {
		if def.Base == name {
			return work.Conflictf("model %s is the base of adapter %s: remove that first", name, def.Name)
		}
		if def.Name == name && def.FromConfig {
			return configuredError(name)
		}
	}
	return s.deleteModel(ctx, name)
}

func (s *Serving) deleteModel(ctx context.Context, name string) error {
	_, err := s.Loop.Apply(ctx, engine.SetModelDefinition{Name: name}) // Without a definition, this deletes the model.
	if err == nil {
		s.usage.archiveModel(name)
	}
	return err
}

// amend saves a model if edit reports that it has changed it.
func (s *Serving) amend(name string, edit func(*storedModel) bool) {
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	old := findByName(s.storedModels(), name)
	if old == nil {
		return
	}
	if def := *old; edit(&def) {
		ctx, cancel := context.WithTimeout(context.Background(), filesTimeout)
		defer cancel()
		if err := s.save(ctx, def); err != nil {
			s.Log.Warn("cannot store what was learned about a model", "model", name, "err", err)
		}
	}
}
